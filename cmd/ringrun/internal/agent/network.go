package agent

import (
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// The questions with which package network measures the paths between hosts. An agent answers them before Open, and
// also while its workers train, when another host is added.

// pathWait is the timeout of one such question.
const pathWait = 8 * time.Second

// AskPaths sends a request of package paths and waits for the reply. It must not run concurrently with itself or Measure.
func (c *Conn) AskPaths(ctx context.Context, r paths.Request) (paths.Reply, error) {
	switch e, err := c.askNetwork(ctx, Request{Paths: &r}); {
	case err != nil:
		return paths.Reply{}, err
	case e.Paths == nil:
		return paths.Reply{}, fmt.Errorf("the agent on host %s has sent an empty answer", c.Host.Name)
	case e.Paths.Error != "":
		return paths.Reply{}, fmt.Errorf("host %s: %s", c.Host.Name, e.Paths.Error)
	default:
		return *e.Paths, nil
	}
}

// Measure has the host run trials concurrently, and returns a measurement for each. Without trials it sends nothing.
func (c *Conn) Measure(ctx context.Context, trials ...reach.Trial) ([]reach.Measurement, error) {
	if len(trials) == 0 {
		return nil, nil
	}

	e, err := c.askNetwork(ctx, Request{Trials: trials})
	if err != nil {
		return nil, err
	}
	if len(e.Measurements) != len(trials) {
		return nil, fmt.Errorf("the agent on host %s has measured %d of %d paths", c.Host.Name, len(e.Measurements), len(trials))
	}
	return e.Measurements, nil
}

// askNetwork sends a question and waits for its answer. Before Open, the agent is gone after an error.
func (c *Conn) askNetwork(ctx context.Context, r Request) (e Event, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, pathWait, fmt.Errorf("no answer within %v", pathWait))
	defer cancel()
	c.questions++
	r.Question = strconv.Itoa(c.questions)
	c.Send(r)

	if c.answers == nil {
		e, err = c.await(ctx, evPaths)
	} else {
		e, err = c.awaitFromRead(ctx, r.Question)
	}
	if err != nil {
		return e, fmt.Errorf("the agent on host %s does not answer: %w", c.Host.Name, err)
	}
	return e, nil
}

// awaitFromRead waits until Read passes on the answer to a question. It skips late answers to earlier ones.
func (c *Conn) awaitFromRead(ctx context.Context, question string) (Event, error) {
	for {
		select {
		case e := <-c.answers:
			if e.ID == question {
				return e, nil
			}
		case <-c.readDone:
			return Event{}, ErrEnded
		case <-ctx.Done():
			return Event{}, context.Cause(ctx)
		}
	}
}

// answerNetwork serves Request.Paths or Request.Trials. It dials in the background, because the agent may have workers
// to tend. Such a goroutine ends by its own deadlines, and is not waited for.
func (a *agent) answerNetwork(r Request, send func(Event)) {
	ctx := context.Background()
	answer := Event{Kind: evPaths, ID: r.Question}
	switch {
	case r.Paths == nil:
		go func() {
			answer.Measurements = reach.Measure(ctx, r.Trials)
			send(answer)
		}()
	case r.Paths.Try != nil:
		go func() {
			answer.Paths = &paths.Reply{Results: paths.Try(ctx, r.Paths.Try.Token, r.Paths.Try.Targets)}
			send(answer)
		}()
	case r.Paths.Close:
		a.paths.Close()
	default:
		reply := a.paths.Serve(ctx, *r.Paths)
		answer.Paths = &reply
		send(answer)
	}
}

// A Move asks a worker to join again at another address of its host. The agent passes it on, because the launcher may
// not be in the workers' network.
type Move struct {
	Worker int        `json:"worker"`
	From   string     `json:"from"` // where it listens
	To     netip.Addr `json:"to"`
}

// move serves Request.Move, in the background.
func (a *agent) move(m Move) {
	client := a.system.Peers(a.cred)
	go func() {
		defer client.HTTP.CloseIdleConnections()
		if err := client.Post(context.Background(), m.From, "/move?to="+m.To.String()); err != nil {
			a.send(Event{Kind: EvNote, Text: fmt.Sprintf("worker %d stays on the slower network: %v", m.Worker, err)})
		}
	}()
}
