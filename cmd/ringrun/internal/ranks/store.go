package ranks

import (
	"bytes"
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// The peer of rank 0 keeps the key-value store of torch.distributed, and the other peers query it. So the store needs no
// port of its own, and outlives a script that -recover replaces. store.py is the script's side.

const (
	storeQuery     = "store"
	mostValueBytes = 256 << 10 // two values must fit into the header of an HTTP request; as in store.py
	mostStoreBytes = 256 << 20
	entryBytes     = 64 // what a key costs beside its name and value
)

// A storeCall is one operation on the store.
type storeCall struct {
	Op, Key         string
	Value, Expected []byte
	Amount          int64
	WaitSeconds     float64 // for a missing key

	// The peer adds these. HTTP may deliver a query twice, so each rank numbers its calls.
	Rank   int
	Number uint64
	Token  string // see member.StoreToken
}

// A storeReply is the result of a storeCall.
type storeReply struct {
	Found bool // the key existed before the call
	Value []byte
	Error string

	number uint64 // of the call
}

// A store is the keys and values. The zero value is empty.
type store struct {
	mu     sync.Mutex
	values map[string][]byte
	bytes  int
	last   map[int]storeReply // by rank
}

// answer carries out a call, unless it has done so before.
func (s *store) answer(c storeCall) storeReply {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values == nil {
		s.values = map[string][]byte{}
		s.last = map[int]storeReply{}
	}
	if last := s.last[c.Rank]; c.Number <= last.number {
		return last
	}

	_, found := s.values[c.Key]
	value, err := s.apply(c)
	reply := storeReply{Found: found, Value: value, number: c.Number}
	if err != nil {
		reply.Error = err.Error()
	}
	s.last[c.Rank] = reply
	return reply
}

// apply does what the method c.Op of torch's TCPStore does.
func (s *store) apply(c storeCall) ([]byte, error) {
	old, found := s.values[c.Key]
	switch c.Op {
	case "check":
		return nil, nil
	case "get":
		return old, nil
	case "num_keys":
		return strconv.AppendInt(nil, int64(len(s.values)), 10), nil
	case "set":
		return nil, s.set(c.Key, c.Value)
	case "append":
		return nil, s.set(c.Key, append(old, c.Value...))
	case "delete_key":
		s.bytes -= s.cost(c.Key)
		delete(s.values, c.Key)
		return nil, nil

	case "add":
		count, err := strconv.ParseInt(cmp.Or(string(old), "0"), 10, 64)
		if err != nil {
			return nil, errors.New("its value is not an integer")
		}
		sum := strconv.AppendInt(nil, count+c.Amount, 10)
		return sum, s.set(c.Key, sum)

	case "compare_set":
		switch {
		case bytes.Equal(old, c.Expected):
			return c.Value, s.set(c.Key, c.Value)
		case found:
			return old, nil
		}
		return c.Expected, nil
	}
	return nil, fmt.Errorf("unknown operation %q", c.Op)
}

func (s *store) set(key string, value []byte) error {
	total := s.bytes - s.cost(key) + entryBytes + len(key) + len(value)
	if len(value) > mostValueBytes || total > mostStoreBytes {
		return fmt.Errorf("the store holds at most %d KiB for a key and %d MiB in all: use a collective", mostValueBytes>>10, mostStoreBytes>>20)
	}
	s.values[key] = value
	s.bytes = total
	return nil
}

// cost returns a key's part of s.bytes.
func (s *store) cost(key string) int {
	value, found := s.values[key]
	if !found {
		return 0
	}
	return entryBytes + len(key) + len(value)
}

// serveStore answers the query of another peer.
func (p *peer) serveStore(w *world, query string) storeReply {
	var c storeCall
	text, err := base64.RawURLEncoding.DecodeString(query)
	if err != nil || json.Unmarshal(text, &c) != nil || c.Rank < 0 || c.Rank >= len(w.members) {
		return storeReply{Error: "the query is malformed"}
	}
	if w.rank != 0 || subtle.ConstantTimeCompare([]byte(c.Token), []byte(w.members[0].StoreToken)) != 1 {
		return storeReply{Error: "the store is only for the ranks of this run"}
	}
	return p.store.answer(c)
}

// useStore carries out the script's storeCall, and returns the storeReply. Both are JSON.
func (p *peer) useStore(ctx context.Context, input []byte) ([]byte, error) {
	const longestPause = 100 * time.Millisecond

	var c storeCall
	if err := json.Unmarshal(input, &c); err != nil {
		return nil, err
	}

	began := time.Now()
	for pause := time.Millisecond; ; pause = min(2*pause, longestPause) {
		reply, err := p.askStore(ctx, c)
		if err != nil {
			return nil, err
		}
		if reply.Found || reply.Error != "" || time.Since(began).Seconds() >= c.WaitSeconds {
			return json.Marshal(reply)
		}
		if err := proc.Sleep(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// askStore sends a call until rank 0 answers, since that peer may not have finished the roll call yet.
func (p *peer) askStore(ctx context.Context, c storeCall) (reply storeReply, err error) {
	const pause = 50 * time.Millisecond

	p.storeTurn.Lock()
	defer p.storeTurn.Unlock()
	p.storeCalls++

	w := p.world.Load()
	c.Rank, c.Number = w.rank, p.storeCalls
	c.Token = w.members[0].StoreToken
	text, _ := json.Marshal(c) // it was read from JSON
	query := storeQuery + "=" + base64.RawURLEncoding.EncodeToString(text)

	ctx, cancel := context.WithTimeout(ctx, leastSilence)
	defer cancel()
	var cause error
	for {
		select {
		case <-p.left:
			return reply, lostError{cmp.Or(p.failure, errors.New("this rank has left the run"))}
		default:
		}

		if w.rank == 0 {
			return p.store.answer(c), nil
		}
		if err = p.ask(ctx, w, 0, query, &reply); err == nil {
			return reply, nil
		}
		if cause == nil || ctx.Err() == nil { // the deadline would hide why the earlier attempts have failed
			cause = err
		}
		if proc.Sleep(ctx, pause) != nil {
			return reply, fmt.Errorf("rank 0, which keeps the store, has not answered for %v: %s", leastSilence, withoutQuery(cause, query))
		}
	}
}

// withoutQuery returns the text of an error from ask. That has the whole query, with the token and the values.
func withoutQuery(err error, query string) string {
	return strings.ReplaceAll(err.Error(), query, storeQuery)
}
