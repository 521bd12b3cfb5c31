// Package releases has the tests of the promise that programs and files of every release keep working. They build
// the released commits from git, and are skipped in a clone without these.
//
// This package serves ringrun itself. Training programs do not need to import it.
package releases
