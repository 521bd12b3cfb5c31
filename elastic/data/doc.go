// Package data is a data loader. It reads common kinds of files, and prefetches the samples that the group
// assigns to this peer.
//
// Open a [Set] first, and range over [Set.Shards] in the training loop:
//
//	set, err := data.Open("digits.csv", data.Options{})
//	…
//	for batch, err := range set.Shards(ctx, g, elastic.Samples{Batch: 256, Shard: 32, Epochs: 5}) {
//		… // batch.X has the features and batch.Y the targets, as rows of float32
//	}
//
// Most programs need only these names:
//
//   - [Open] reads CSV, ARFF, JSON Lines and directories of images. [IDX] reads the files of MNIST, and
//     [Func] wraps the program's own reader.
//   - [Options] selects the label, the feature columns and their scaling.
//   - [Set.Width] and [Set.Outputs] return the sizes of the model's input and output.
//   - [Set.Shards] yields a [Batch] for each training pass.
//   - [Set.Split] holds out a test set, and [Set.Batches] iterates over it.
//   - [ReadIDs] maps the values of a table's columns to indices, for embeddings.
//
// A program with a loader of its own can prefetch with [elastic.Group.Upcoming]. To check that all peers
// have the same data, it can use a [Digest], or [elastic.Group.SetDataDigest] directly.
package data
