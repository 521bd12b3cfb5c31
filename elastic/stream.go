package elastic

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// A Stream is a data set of unknown size, such as the rows of a query. It returns the samples of an epoch in the order
// in which they are to be used.
//
// Each sample is used once in an epoch if every call for that epoch returns the same sequence. A replacement, and
// each further peer of the set, reads past the samples that other peers have used.
type Stream[T any] func(epoch int) iter.Seq2[T, error]

// A StreamShard is the input of one pass over a Stream.
type StreamShard[T any] struct {
	// Shard describes the pass.
	Shard
	// Values are the samples. Shard.Samples has their places in the stream.
	Values []T
}

// Shards is Group.Shards for a stream. s.Set must name it, and s.Count is ignored. Each stream of the run gives an equal
// part of s.Batch to a step. When one has ended the steps are smaller, and when all have the epoch is over.
func (open Stream[T]) Shards(ctx context.Context, g *Group, s Samples) iter.Seq2[StreamShard[T], error] {
	s.Count = sampler.Stream
	return func(yield func(StreamShard[T], error) bool) {
		if s.Set == "" {
			yield(StreamShard[T]{}, errors.New("elastic: a stream needs a name: set Samples.Set, to the same name on all peers that read the same stream"))
			return
		}

		r := &streamReader[T]{open: open}
		defer r.close()
		for shard, err := range g.Shards(ctx, s) {
			out := StreamShard[T]{Shard: shard}
			if err == nil {
				out.Values, err = r.read(shard)
			}

			if err == nil && r.hasEnded {
				g.sampler.EndStream(r.place)
				g.sampler.TrimPasses()
				out.Samples = shard.Samples[:len(out.Values)]
				out.Last = !g.Accumulating()
			}
			if !yield(out, err) || err != nil {
				return
			}
		}
	}
}

// A streamReader reads one sample ahead, so that the step which uses the last sample knows of the end.
type streamReader[T any] struct {
	open  Stream[T]
	epoch int
	next  func() (T, error, bool)
	stop  func()

	ahead    T
	place    int // of ahead; at the end, the length of the stream
	hasEnded bool
}

// read returns those samples of a shard that exist.
func (r *streamReader[T]) read(shard Shard) (values []T, err error) {
	hasPassed := len(shard.Samples) > 0 && shard.Samples[0] < r.place
	if r.next == nil || r.epoch != shard.Epoch || hasPassed {
		if err := r.rewind(shard.Epoch); err != nil {
			return nil, err
		}
	}

	for _, place := range shard.Samples {
		for !r.hasEnded && r.place <= place {
			if r.place == place {
				values = append(values, r.ahead)
			}
			if err := r.advance(); err != nil {
				return nil, err
			}
		}
	}
	return values, nil
}

func (r *streamReader[T]) rewind(epoch int) error {
	r.close()
	r.next, r.stop = iter.Pull2(r.open(epoch))
	r.epoch = epoch
	r.place = -1

	if err := r.advance(); err != nil {
		return err
	}
	if r.hasEnded {
		return fmt.Errorf("elastic: the stream has no samples in epoch %d: the Stream function must start from the beginning at each call", epoch+1)
	}
	return nil
}

func (r *streamReader[T]) advance() error {
	value, err, ok := r.next()
	r.ahead = value
	r.place++
	r.hasEnded = !ok
	if err != nil {
		return fmt.Errorf("elastic: sample %d of the stream: %w", r.place+1, err)
	}
	return nil
}

func (r *streamReader[T]) close() {
	if r.stop != nil {
		r.stop()
	}
}
