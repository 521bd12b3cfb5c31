// Package elastic runs data-parallel training on a group of peers that may join, leave or die at any moment. A peer
// is one process of the program. Each peer computes the gradient for its part of a batch, and all peers apply the
// same mean gradient to their copies of the model.
//
// Call [FromEnv] to read the configuration, and then [Run], which joins the group and calls the training function
// once. In that function, [Group.Shards] yields this peer's samples, and [Mean] averages the gradients:
//
//	cfg, err := elastic.FromEnv()
//	if err != nil {
//		return err
//	}
//	return elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
//		g.SetState(model)
//		for shard, err := range g.Shards(ctx, elastic.Samples{Count: 60000, Batch: 128, Epochs: 10}) {
//			if err != nil {
//				return err
//			}
//			model.AddGradients(gradient, shard.Samples)
//			if err := elastic.Mean(ctx, g, gradient, model.Update); err != nil {
//				return err
//			}
//		}
//		return g.Save(ctx, model.WriteFile)
//	})
//
// Started with "ringrun -n 4 ./prog", this program trains on four peers. Started by itself, it is a group of one.
// Package [github.com/ringrun/ringrun/elastic/loop] offers a loop without callbacks, and package
// [github.com/ringrun/ringrun/gorgonia_bridge] connects Gorgonia models.
//
// # What a program needs
//
//   - [FromEnv], [Config] and [Run] start a peer.
//   - [State] and [Group.SetState] register the model, for newcomers and checkpoints.
//   - [Samples], [Group.Shards] and [Shard] divide the data set.
//   - [Mean] ends a step. [Group.Commit] does so with a reduce function of the program's own.
//   - [Group.Steps], [Group.Rank] and [Group.Size] report progress and this peer's place in the group.
//   - [Group.EpochEnded] and [Group.Sum] serve to evaluate the model between epochs.
//   - [Group.Observe] publishes a metric, such as the loss.
//   - [Group.Complete] and [Group.Save] serve to write the result.
//
// Many other names are for adapters, the packages that connect a framework to a Group, or for the launcher and the
// monitoring tools of the ringrun command. Their documentation begins by saying so.
//
// # Steps, views and generations
//
// A step updates the model once. In it each peer makes one or more passes: a pass is one forward and backward pass
// over some samples. A step is committed when its update has been applied.
//
// A view is the numbered list of peers that the group has agreed on. A generation is the lifetime of one view: the
// peers connect in a ring, make their states equal, and take steps. When a link breaks or the view changes, the
// generation ends and the next one begins, in the same way whatever the cause. This happens inside Shards, Mean and
// Commit, so the loop does not notice. The surviving peers finish an interrupted step with the gradients that they
// still hold.
//
// A newcomer is a peer that joins a running group. It receives the State from the other peers. To drain a peer is to
// make it leave between two steps. The owner is the user who started the run, and a guest joins it with a ticket.
//
// # Signals
//
// A program may install its own signal handlers. On Ctrl-C the launcher sends each process of a worker either SIGINT or
// SIGTERM, so that only one handler runs:
//
//   - If the program handles SIGINT, that handler runs. A Go program is drained after half of -grace if it is still
//     training, and a Python script at once.
//   - If it handles only SIGTERM, that handler runs, and the peer is drained.
//   - If it handles neither, the peer is drained.
//
// A shell script that wraps the program receives SIGTERM if it traps that signal, and SIGINT otherwise. On macOS, Python
// scripts always receive SIGTERM, and all other programs SIGINT. When the launcher receives SIGHUP, a worker's SIGHUP
// handler runs if there is one, and the worker then receives SIGTERM.
//
// A handler that exits at once loses the last checkpoint. On Linux, bridge.MustJoin prevents that with [DeferSignals]: the
// peer is drained at once, and the handler runs after the checkpoint is written. A signal that is sent directly to the
// worker, as by kill or by a host that shuts down, is not deferred. SIGTERM to a worker alone always counts as a request
// to leave, whoever sends it.
//
// # Training several times
//
// A worker may call [Run] again after it has returned, but can be in only one training at a time. The peers that complete
// one training form the group of the next, at the same addresses. Each training has its own views, steps, checkpoints and
// part of the audit.
//
//   - If a worker is still busy when the others begin the next training, they wait for -start-timeout and another minute.
//     Then they begin if they are a majority, and otherwise fail.
//   - If a worker dies between two trainings, the other workers of its launcher do not wait for it. Peers of other
//     launchers treat it as busy.
//   - A worker that dies in a later training is not replaced, and a new process is refused. To add peers, stop the run and
//     resume it.
//   - On a worker that was drained or missed a training, further calls of Run return an error, which does not make the job
//     fail. If a training returns an error on one of several workers, that worker's further calls fail too.
//   - Between two trainings a worker does not listen. So ringrun status cannot reach it, and it fails if another process
//     takes its port.
//   - A witness serves only the first training, and -replay needs trainings that were divided alike.
//   - A launcher with -join that loses all its workers in the first training reports only the outcome of that training.
//
// The checkpoints of later trainings are in subdirectories such as training-2. When the run resumes, each finished
// training loads its final checkpoint and takes no step. A program that sets Checkpoint.Dir itself and runs without a
// launcher needs another for each independent training.
package elastic
