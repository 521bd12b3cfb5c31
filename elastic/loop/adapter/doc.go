// Package adapter connects a model to a group of peers, independently of the framework that computes the
// model. Like PyTorch's DistributedDataParallel, it collects gradients in buckets, all-reduces them during
// the backward pass, and lets the program apply the means. Packages loop and gorgonia_bridge are built on
// it.
//
// This package serves ringrun itself, and programs that connect another framework. Such a program
// implements [Framework], calls [New], and then calls [Adapter.Ready] and [Adapter.Pass] in its training
// loop.
//
// A pass is one forward and backward pass. A step has one or more passes on each peer, and one update of
// the weights. A bucket is a sequence of adjacent gradients that are all-reduced as one vector.
package adapter

// The source files:
//
//	adapter.go   Pass, which ends a pass; after the last of a step it calls elastic.Group.Commit
//	config.go    what a framework supplies: Config, Framework, Group and Rider
//	join.go      elastic.Run without a callback
//	gradient.go  the buffers in which the gradients of a step accumulate
//	bucket.go    which gradients are all-reduced together
//	reduce.go    the all-reduces of a step; inflight.go tracks them while they run
//	compress.go  the same with a compression method
//	rows.go      gradients in which most rows are zero
//	host.go      one model for the peers of a host; hostsum.go is their sum, blocks.go their update
//	trailer.go   the last all-reduce of a step: scalars, averages, the learning rate
//	checks.go    detection of common mistakes in training loops
//	bound.go     what a peer sends if its gradients are far larger than the others'
//	rounds.go    local steps, in which peers average weights instead of gradients
//	private.go   differential privacy: each sample is clipped, and the sum gets noise
//	nets.go      several models that are updated alternately, as in a GAN
//	param.go     the description of the model that peers compare before they train
//	stats.go     how much communication the passes have hidden
//	save.go      the saved state, for joining peers and checkpoints
