package ranks

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/allreduce"
)

// A mailbox adds tags, groups and "from any rank" to the messages of a ring. Each message follows an envelope. The
// mailbox reads from a rank only while the script waits for something that may come from it, and keeps what arrives
// before that. So a send ends when the receiver has asked, as with gloo.
type mailbox struct {
	comm      *allreduce.Comm
	positions []int // by rank

	mu       sync.Mutex
	sent     []uint64 // by rank: messages that have been started
	received []uint64 // by rank: messages that have arrived
	reading  []bool   // by rank
	early    []letter // in the order of arrival
	wanted   []*receipt
}

// An envelope precedes a message: its group, its tag and its length.
type envelope [3]int64

// A letter is a message that has arrived.
type letter struct {
	from       int
	group, tag int64
	pieces     [][]byte
}

// A receipt is a receive that waits for its letter.
type receipt struct {
	from       []int // any of these ranks
	group, tag int64
	arrived    chan letter
}

func (r *receipt) matches(l letter) bool {
	return l.group == r.group && l.tag == r.tag && slices.Contains(r.from, l.from)
}

// pieceBytes bounds what is allocated on the word of an envelope.
const pieceBytes = 16 << 20

func newMailbox(comm *allreduce.Comm, positions []int) *mailbox {
	n := len(positions)
	return &mailbox{comm: comm, positions: positions, sent: make([]uint64, n), received: make([]uint64, n), reading: make([]bool, n)}
}

// post starts a send or a receive, describes it in waiting, and returns the function that waits for its end.
func (w *world) post(r *request, memory []byte, waiting *wait) func() result {
	g := w.group(r.group)
	if g == nil {
		return func() result { return result{err: errNoGroup} }
	}

	if r.other >= 0 {
		waiting.Ranks = []int{g.ranks[r.other]}
	} else {
		waiting.Ranks = slices.DeleteFunc(slices.Clone(g.ranks), func(rank int) bool { return rank == w.rank })
	}
	if r.kind == kindSend {
		return w.mail.send(r, memory[:r.input], waiting)
	}

	waiting.For = forMessage
	waiting.receipt = w.mail.expect(r, waiting.Ranks)
	return func() result {
		select {
		case l := <-waiting.receipt.arrived:
			return l.open(r, memory, slices.Index(g.ranks, l.from))
		case <-w.mail.comm.Done():
			return result{err: w.mail.comm.Err()}
		}
	}
}

// open copies a letter into the region of a receive.
func (l letter) open(r *request, memory []byte, source int) result {
	length := 0
	for _, piece := range l.pieces {
		copy(memory[min(length, len(memory)):], piece)
		length += len(piece)
	}

	if length > len(memory) {
		return result{err: fmt.Errorf("the tensor of %s has room for %d bytes, but rank %d has sent %d bytes", describe(r.text), len(memory), l.from, length)}
	}
	return result{length: length, source: source}
}

func (m *mailbox) send(r *request, message []byte, waiting *wait) func() result {
	to := waiting.Ranks[0]
	m.mu.Lock()
	m.sent[to]++
	waiting.For, waiting.Number = forReceiver, m.sent[to]
	m.mu.Unlock()

	head := envelope{int64(r.group), r.tag, int64(len(message))}
	works := []*allreduce.Work{m.comm.StartSend(allreduce.Of(head[:]), m.positions[to])}
	for piece := range slices.Chunk(message, pieceBytes) {
		works = append(works, m.comm.StartSend(allreduce.Of(piece), m.positions[to]))
	}

	return func() (res result) {
		for _, work := range works {
			if err := work.Wait(context.Background()); err != nil {
				res.err = err
			}
		}
		return res
	}
}

// expect registers a receive.
func (m *mailbox) expect(r *request, from []int) *receipt {
	wanted := &receipt{from: from, group: int64(r.group), tag: r.tag, arrived: make(chan letter, 1)}
	m.mu.Lock()
	defer m.mu.Unlock()

	if i := slices.IndexFunc(m.early, wanted.matches); i >= 0 {
		wanted.arrived <- m.early[i]
		m.early = slices.Delete(m.early, i, i+1)
		return wanted
	}

	m.wanted = append(m.wanted, wanted)
	for _, rank := range from {
		if !m.reading[rank] {
			m.reading[rank] = true
			go m.readFrom(rank)
		}
	}
	return wanted
}

// readFrom receives the letters of a rank as long as one is wanted. After an error the ring is broken.
func (m *mailbox) readFrom(rank int) {
	for more := true; more; {
		var head envelope
		if m.comm.Recv(context.Background(), allreduce.Of(head[:]), m.positions[rank]) != nil {
			return
		}

		l := letter{from: rank, group: head[0], tag: head[1]}
		for left := head[2]; left > 0; left -= pieceBytes {
			piece := make([]byte, min(left, pieceBytes))
			if m.comm.Recv(context.Background(), allreduce.Of(piece), m.positions[rank]) != nil {
				return
			}
			l.pieces = append(l.pieces, piece)
		}
		more = m.deliver(l)
	}
}

// deliver hands a letter over or keeps it, and reports whether another one is wanted from its sender.
func (m *mailbox) deliver(l letter) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.received[l.from]++

	if i := slices.IndexFunc(m.wanted, func(r *receipt) bool { return r.matches(l) }); i >= 0 {
		m.wanted[i].arrived <- l
		m.wanted = slices.Delete(m.wanted, i, i+1)
	} else {
		m.early = append(m.early, l)
	}

	m.reading[l.from] = slices.ContainsFunc(m.wanted, func(r *receipt) bool { return slices.Contains(r.from, l.from) })
	return m.reading[l.from]
}
