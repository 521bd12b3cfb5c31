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
package elastic
