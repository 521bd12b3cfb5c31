// Package local implements local steps (local SGD and DiLoCo): each peer takes many steps alone, and after
// such a round all peers average their updates. Use it on network links where an all-reduce takes longer
// than a step. The flag ringrun -local or elastic.Samples.Local sets the number of steps in a round. A
// round counts as one step of the group.
//
// A program that uses package loop or gorgonia_bridge needs at most the options [Nesterov], [Average] and
// [Delay], which it passes to loop.Local or Bridge.Local. A program that uses an [elastic.Group] directly
// calls [New] first, and [Model.Step] after each pass:
//
//	model, err := local.New(g, [][]float32{weights})
//	…
//	for shard, err := range g.Shards(ctx, samples) {
//		…
//		train(weights, shard.Samples) // an ordinary optimizer step
//		if err := model.Step(ctx); err != nil {
//			return err
//		}
//	}
//
// # What a round does
//
// All peers begin with the same weights, called the global weights. At the end of the round each peer
// computes the difference between the global weights and its own. The mean of these differences, weighted
// by the numbers of samples, is the gradient for one step of the outer optimizer on the global weights. By
// default, and with [Average], the result is the plain mean of all peers' weights, which is local SGD. With
// [Nesterov] the outer optimizer has momentum, as in DiLoCo (Douillard et al., 2023). All peers continue from
// the new global weights.
//
// The outer momentum is not the default, because it can cost much accuracy without a symptom, above all if the
// peers' own optimizer has momentum too. The peers warn of the symptoms that they know; see elastic.Config.Outer.
//
// A round ends early when a peer joins or is asked to leave. Such a round neither uses nor changes the
// velocity (the momentum buffer), because several rounds with few samples may follow each other, and the
// weights would overshoot.
//
// With [Delay] the differences are sent while the last steps of the round are computed. The updates of
// these steps stay in the peer's weights and are sent in the next round, so no update is lost.
//
// A difference that is far larger than the other peers' differences is reported or scaled down. With
// -robust median, the median over the sites replaces the mean; see elastic.Config.Robust.
//
// Newcomers and checkpoints receive the global weights, their velocity and the rule in force. When a
// peer is lost, the remaining peers average their differences again.
package local

// The source files:
//
//	outer.go   the outer optimizer, for any tensors
//	guard.go   the watch for unstable training
//	median.go  the median of the sites, in place of the mean
//	rows.go    differences that are mostly zero travel as rows
//	local.go   a Model connects it to a group, for weights in slices
