// Package releases tests the two promises to users: the files that each release has stored still open, and the programs
// of the promised manual still work. It builds no older commit.
//
//	testdata/stored     for each release, an archive of the files that it wrote, and what it found in them itself
//	testdata/programs   the programs that wrote some of those files, which use only the names of their first release.
//	                    Those in join have ringrun.join, and those in converted resume from their checkpoints
//
// This package serves ringrun itself. Training programs do not need to import it.
package releases
