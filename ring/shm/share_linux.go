package shm

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/ring"
	"golang.org/x/sys/unix"
)

// Setting up the board, the memory that all peers of a ring share (board_linux.go). Each peer has two
// memory files, its sheet and its arena, and needs the descriptors of all others. These travel over Unix
// sockets along a tree with fan-out branches: up to rank 0, and from there down to all.

// Share implements ring.Sharer. A peer validates descriptors before it forwards them, so an
// invalid one is the fault of its sender. The connections are closed afterwards: the ring's links
// detect a peer's death.
func (t *Transport) Share(ctx context.Context, peers []string, at ring.Edge) (ring.Board, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := t.newExchange(peers, at)
	if err != nil {
		return nil, err
	}
	defer s.end()
	s.cancel = cancel
	defer context.AfterFunc(ctx, func() { s.setDeadlines(ctx) })()
	s.collect(ctx)
	s.spread(ctx)
	b := newBoard(s.rank, s.mem, t.arena)
	if err = s.failure(); err == nil {
		err = s.mapAll(b)
	}
	if err != nil {
		b.Close()
		return nil, err
	}
	b.seatWord(b.rank).Store(ownSeat())
	return b, nil
}

// An fdExchange is one call of Share.
type fdExchange struct {
	t      *Transport
	peers  []string
	at     ring.Edge
	rank   int
	cancel func()
	files  []files  // by rank, then the wakeups if any; each written by one goroutine
	mem    [][]byte // the sheets, by rank

	mu    sync.Mutex
	conns []*controlConn // to other peers
	err   error          // the first error
}

// files are descriptors of one peer's memory, -1 if we have none.
type files struct {
	sheet, arena int
	arenaBytes   int
}

var noFiles = files{sheet: -1, arena: -1}

const branches = 4

// parent returns the parent in the tree of a rank other than 0.
func parent(rank int) int { return (rank - 1) / branches }

// subtree returns rank and all its descendants, in ascending order.
func (s *fdExchange) subtree(rank int) (all []int) {
	for lo, hi := rank, rank+1; lo < len(s.peers); lo, hi = lo*branches+1, hi*branches+1 {
		for r := lo; r < min(hi, len(s.peers)); r++ {
			all = append(all, r)
		}
	}
	return all
}

// outsideSubtree returns all other ranks, and the index of the wakeups in files if there are any.
func (s *fdExchange) outsideSubtree(rank int) (all []int) {
	below := s.subtree(rank)
	for r := range s.files {
		if _, found := slices.BinarySearch(below, r); !found {
			all = append(all, r)
		}
	}
	return all
}

// Up to fewPeers, the hot pages of all sheets are faulted in at once. With more peers that
// costs more memory and time than it saves.
const fewPeers = 8

func (t *Transport) newExchange(peers []string, at ring.Edge) (*fdExchange, error) {
	s := &fdExchange{t: t, peers: peers, at: at, rank: slices.Index(peers, at.Self), files: slices.Repeat([]files{noFiles}, len(peers)), mem: make([][]byte, len(peers))}
	var err error
	if len(peers) > fewPeers {
		wakeups := noFiles
		if s.rank == 0 {
			if wakeups, err = newWakeups(); err != nil {
				return nil, err
			}
		}
		s.files = append(s.files, wakeups)
	}
	mine := &s.files[s.rank]
	if mine.arena, err = t.arena.share(); err == nil {
		if s.mem[s.rank], mine.sheet, err = newMemory(pageBytes+sheetBytes, 0); err != nil {
			t.arena.release()
		}
	}
	if err != nil {
		for _, f := range s.files {
			f.close()
		}
		return nil, err
	}
	if len(peers) <= fewPeers {
		populate(s.mem[s.rank][:pageBytes+hotBytes], unix.MADV_POPULATE_WRITE)
	}
	return s, nil
}

// collect gets the descriptors of all other peers. It receives those of its subtree from its
// children, sends them to its parent, and receives the rest from the parent.
func (s *fdExchange) collect(ctx context.Context) {
	var above, below sync.WaitGroup
	for child := s.rank*branches + 1; child <= s.rank*branches+branches && child < len(s.peers); child++ {
		below.Go(func() {
			l, err := s.connect(ctx, child)
			if err == nil {
				err = s.receiveFiles(ctx, l, s.subtree(child))
			}
			s.fail(child, err)
		})
	}
	if s.rank > 0 {
		up := parent(s.rank)
		above.Go(func() {
			l, err := s.connect(ctx, up)
			if err == nil {
				above.Go(func() {
					below.Wait()
					if s.failure() == nil {
						s.fail(up, s.sendFiles(ctx, l, s.subtree(s.rank)))
					}
				})
				err = s.receiveFiles(ctx, l, s.outsideSubtree(s.rank))
			}
			s.fail(up, err)
		})
	}
	below.Wait()
	above.Wait()
}

// spread sends each child the descriptors from outside the child's subtree.
func (s *fdExchange) spread(ctx context.Context) {
	if s.failure() != nil {
		return
	}
	var wait sync.WaitGroup
	for _, l := range s.conns {
		if l.rank > s.rank {
			wait.Go(func() { s.fail(l.rank, s.sendFiles(ctx, l, s.outsideSubtree(l.rank))) })
		}
	}
	wait.Wait()
}

// mapAll maps the sheets, and leaves the arenas to the board.
func (s *fdExchange) mapAll(b *board) error {
	for rank := range s.peers {
		if rank == s.rank {
			continue
		}
		f := &s.files[rank]
		mem, err := mapMemory(f.sheet, pageBytes+sheetBytes, unix.PROT_READ, 0)
		if err != nil {
			return fmt.Errorf("memory of %s: %w", s.peers[rank], err)
		}
		if s.mem[rank] = mem; len(s.peers) <= fewPeers {
			populate(mem[:pageBytes+hotBytes], unix.MADV_POPULATE_READ)
		}
		b.unmapped[rank], f.arena = files{sheet: -1, arena: f.arena, arenaBytes: f.arenaBytes}, -1
	}
	if len(s.files) > len(s.peers) {
		return b.openWakeups(&s.files[len(s.peers)])
	}
	return nil
}

// end closes the connections, and the descriptors that nobody has taken.
func (s *fdExchange) end() {
	for _, l := range s.conns {
		l.conn.Close()
	}
	for _, f := range s.files {
		f.close()
	}
}

func (f files) close() {
	for _, fd := range []int{f.sheet, f.arena} {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// Alloc returns zeroed memory that the peers of this host can read. A ring
// reduces vectors there without copying them first. The memory remains until
// Free, even if the transport is closed.
func (t *Transport) Alloc(bytes int) ([]byte, error) { return t.arena.Alloc(bytes) }

// Free releases memory that Alloc has returned, and ignores other memory.
func (t *Transport) Free(b []byte) { t.arena.Free(b) }
