package membership

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"go.uber.org/zap"
)

// Network partitions: what a peer does when so many members are silent that the rest is no quorum
// and cannot decide a new view. It pauses, and under the policy "stop" fails after a while. A
// witness, a member that votes but does not train, can give one half the majority.

// A policy is Config.OnPartition, parsed.
type policy struct {
	stop   bool   // fail with ErrPartitioned instead of waiting
	prefer string // ID of the peer whose half continues
}

// ErrPartitioned reports that too many peers were silent, that nobody could prove
// them dead, and that Config.OnPartition was "stop".
var ErrPartitioned = errors.New("membership: cut off from the others")

const (
	stopAfter = 5 * time.Second // of a pause, under the policy "stop"
	maxNamed  = 8               // missing members that a message names
	leaveTime = 5 * time.Second // for a witness to tell the others that it goes
)

func parsePolicy(s string) (policy, error) {
	name, id, has := strings.Cut(s, "=")
	switch {
	case s == "" || s == "pause":
		return policy{}, nil
	case s == "stop":
		return policy{stop: true}, nil
	case name == "prefer" && has:
		return policy{prefer: id}, checkName(id)
	}
	return policy{}, errors.New("expected pause, stop or prefer=ID")
}

// A pause is the time in which a change of view waits for silent members.
type pause struct {
	began  time.Time // zero if not paused
	alone  time.Time // since when members have been missing without interruption
	epoch  uint64    // of the view that waits for its successor
	advice string    // that was logged for this pause
}

// update logs that a pause has begun or ended, and ends the run if that is the policy. The loop
// calls it at each tick.
func (p *pause) update(l *loop) {
	// After the end of the run nobody proposes a view. A member that is still busy, as with its last checkpoint, then
	// sends nothing although it is not cut off.
	if l.finished {
		return
	}

	missing, ticks := l.agreement.Stalled()
	if len(missing) == 0 || p.alone.IsZero() {
		p.alone = time.Now()
	}
	v := l.agreement.Status().View
	why := func() string { return describeMissing(v, missing, time.Duration(ticks)*tickTime) }
	switch {
	case len(missing) == 0:
		if !p.began.IsZero() && v.Epoch > p.epoch && l.agreement.Has(l.cfg.ID) {
			l.notices.pause(false, "")
			l.log.Warn("enough members are reachable again, and the group continues", zap.Duration("after a pause of", time.Since(p.began).Round(time.Millisecond)))
			p.began = time.Time{}
		}
	case p.began.IsZero():
		p.began, p.epoch = time.Now(), v.Epoch
		l.notices.pause(true, why())
		p.advice = l.relay.Advice()
		l.log.Warn(why() + ": " + l.policy.consequence(p.advice))
	case l.policy.stop && time.Since(p.alone) > stopAfter:
		l.publish(consensus.View{}, fmt.Errorf("%w: %s", ErrPartitioned, why()))
	case p.advice == "" && !l.policy.stop: // on a slow line the loss of a relay is noticed later
		if p.advice = l.relay.Advice(); p.advice != "" {
			l.log.Warn(p.advice)
		}
	}
}

// describeMissing formats which members are silent, and since when.
func describeMissing(v consensus.View, missing []consensus.Peer, silence time.Duration) string {
	var names []string
	for _, p := range missing[:min(len(missing), maxNamed)] {
		names = append(names, fmt.Sprintf("%s (%s)", p.ID, p.Addr))
	}
	if more := len(missing) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d others", more))
	}
	return fmt.Sprintf("no message since %s from %s, %d of the %d members of view %d, and no proof that they are dead",
		time.Now().Add(-silence).Format(time.TimeOnly), strings.Join(names, ", "), len(missing), len(v.Members()), v.Epoch)
}

// consequence describes for the log what the policy does next. advice may be "".
func (p policy) consequence(advice string) string {
	if p.stop {
		return fmt.Sprintf("the run ends in %v unless they answer", stopAfter)
	}
	return "this peer waits, and loses nothing. " + cmp.Or(advice,
		"It continues when they answer; if they never will, kill their processes, restart their hosts, or stop this run")
}

// errEnded tells a witness that nobody trains any more.
var errEnded = errors.New("membership: all peers have left")

// Witness runs a member that votes but has no model, until the group's peers have left or ctx ends,
// and then returns nil. With a witness on a third host, one of two hosts continues when the other
// is cut off. It joins through cfg.Join, and rejoins under a new ID if it is excluded.
func Witness(ctx context.Context, cfg Config) error {
	cfg.Witness = true
	cfg = cfg.withDefaults()
	for base := cfg.ID; ; cfg.ID = base + "-" + hex.EncodeToString(randomBytes(2)) {
		n, err := Start(ctx, cfg)
		if err != nil {
			return err
		}
		err = n.followViews(ctx)
		switch {
		case errors.Is(err, errEnded) || errors.As(err, new(*EndedError)):
			return n.Close()
		case ctx.Err() != nil:
			leave, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTime)
			defer cancel()
			return n.Leave(leave)
		case !errors.Is(err, ErrExcluded):
			n.Close()
			return err
		}
		cfg.Join, cfg.Bind = n.Others(), n.Bound(ctx).String()
		n.log.Warn("the group continued without this witness; joining again")
		n.Close()
	}
}

// followViews logs each view until Next fails.
func (n *Node) followViews(ctx context.Context) error {
	for epoch := uint64(0); ; {
		v, err := n.Next(ctx, epoch)
		if err != nil {
			return err
		}
		epoch = v.Epoch
		n.log.Info("witness of", zap.Uint64("epoch", epoch), zap.Int("peers", len(v.Peers)))
	}
}

// checkPolicy returns an error if the view's preferred peer differs from the configured one.
func (n *Node) checkPolicy(v consensus.View) error {
	if p := n.policy.prefer; p != "" && p != v.Prefer {
		return fmt.Errorf("membership: this peer was started with -on-partition prefer=%s, but its group prefers %s: all peers of a group must prefer the same peer",
			p, cmp.Or(v.Prefer, "nobody"))
	}
	return nil
}
