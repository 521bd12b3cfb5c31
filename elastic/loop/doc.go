// Package loop makes any Go training loop data-parallel. Weights and gradients stay in the program's own
// slices. When ringrun starts the program, it is one of several peers, which may join and leave. When it
// is started directly, it trains alone.
//
// Call [Join] first, attach the weights, and take the samples from [Trainer.Shards]:
//
//	t, err := loop.Join(ctx)
//	if err != nil {
//		return err
//	}
//	t.Param("w", w, dw) // the weights and their gradient
//	for shard := range t.Shards(elastic.Samples{Count: 60000, Batch: 256, Epochs: 5}) {
//		backward(shard.Samples) // adds the gradients of these samples to dw
//		if t.Step() {           // dw is now the mean over the global batch
//			update() // changes w, identically on all peers
//		}
//	}
//	return t.Close()
//
// Each iteration is a pass: one forward and backward computation. A step consists of one or more passes on
// each peer, and one update. Batch is the global batch size for any number of peers, so the learning rate
// need not change. All peers end with bit-identical weights. When a peer dies, the remaining peers lose no
// step.
//
// Most programs need only these names:
//
//   - [Join] and [Trainer.Close] enter and leave the group. Close returns the first error of any method.
//   - [Trainer.Param] attaches weights and their gradient.
//   - [Trainer.Keep] registers other state, such as optimizer moments, for checkpoints and joining peers.
//   - [Trainer.Average] averages a metric, such as the loss, over all peers.
//   - [Trainer.Shards] yields this peer's samples. [Over] does so for a data set of package data, and
//     [Trainer.Steps] is for loops that choose their own samples.
//   - [Trainer.Step] ends a pass.
//   - [Trainer.Group] returns the group, for the rank, the step count and [elastic.Group.EpochEnded].
//
// # Sum or mean loss
//
// By default the gradient of a pass must be the sum over its samples, and Step turns it into the mean over
// the samples of all peers. If the loss is already the mean over the samples of a pass, as in most
// frameworks, use the option [MeanLoss].
//
// The program may overwrite gradients or add to them: they are zero when a pass begins.
//
// # Performance
//
// Call [Trainer.Ready] during the backward pass, as soon as a gradient is complete, to overlap its
// all-reduce with the computation of the remaining gradients.
//
// If a gradient is mostly zero, as is usual for an embedding, only its nonzero rows are sent. With
// [Trainer.Rows] and [Trainer.Touched], neither the Trainer nor the update spends time on the zero rows.
//
// The other features of ringrun also apply: gradient compression, local steps for slow network links
// (ringrun -local 50), checkpoints and the audit.
package loop

// The source files:
//
//	loop.go   a Trainer, and what is attached to it
//	pass.go   the loop: Shards, Ready and Step
//	rows.go   Rows and Touched
//	updates.go  what the program's optimizer does, and whether it has lost its state
//	model.go  the attached slices, as package adapter sees them; that package does the reducing
