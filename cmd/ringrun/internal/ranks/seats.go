package ranks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A script reads its rank from the environment. So a launcher that has no -node-rank, such as a guest's, asks the founder
// for ranks before it starts its workers.

// A Seat is the place of one launcher's workers among all ranks. The zero Seat is that of a run without fixed ranks.
type Seat struct {
	Node, Nodes int // the launcher's index, and the number of launchers
	First, Size int // its first rank, and the number of all ranks
}

const (
	seatQuery  = "seat"
	askerQuery = "asker" // a launcher that asks again gets the same seat
)

type seatAnswer struct {
	Seat    Seat
	Refusal string
}

// AskSeat asks the peer at addr for the ranks of so many workers. It makes up to tries attempts if the network fails.
func AskSeat(ctx context.Context, c *runs.Client, addr string, workers, tries int) (Seat, error) {
	path := fmt.Sprintf("/preview?%s=%d&%s=%s", seatQuery, workers, askerQuery, runs.RandomHex(8))
	var body bytes.Buffer
	var err error
	for range tries {
		body.Reset()
		asking, cancel := context.WithTimeout(ctx, runs.AskTimeout)
		err = c.Get(asking, addr, path, &body)
		cancel()
		if !errors.As(err, new(net.Error)) && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			break
		}
	}

	var answer seatAnswer
	if err != nil || json.Unmarshal(body.Bytes(), &answer) != nil {
		return Seat{}, nil // other programs do not know the question
	}

	if answer.Refusal != "" {
		return Seat{}, errors.New(answer.Refusal)
	}
	return answer.Seat, nil
}

// seats gives out the ranks that the founder's launcher does not have.
type seats struct {
	mu        sync.Mutex
	next      Seat
	given     map[string]Seat // by asker
	resizable bool
}

func (s *seats) init(self member, isFounder bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.given = map[string]Seat{}
	s.resizable = self.Newcomer
	s.next = Seat{Node: 1, Nodes: self.Size / max(self.Beside, 1), First: self.Size, Size: self.Size}
	if isFounder {
		s.next.First = self.Beside
	}
}

// fill notes that all ranks have met.
func (s *seats) fill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next.First = s.next.Size
}

// open lets any number of workers join from now on.
func (s *seats) open() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resizable = true
}

func (s *seats) answer(query url.Values) seatAnswer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resizable {
		return seatAnswer{}
	}

	asker := query.Get(askerQuery)
	if seat, isAgain := s.given[asker]; isAgain {
		return seatAnswer{Seat: seat}
	}

	seat := s.next
	workers, _ := strconv.Atoi(query.Get(seatQuery))
	if free := seat.Size - seat.First; workers < 1 || workers > free {
		return seatAnswer{Refusal: fmt.Sprintf("the script of this run has a fixed number of ranks, %d, and this peer has %d left to "+
			"assign, but %d were requested. Start the first launcher with -nnodes set to the number of hosts, and join at the address of its rank 0", seat.Size, free, workers)}
	}

	s.next.Node++
	s.next.First += workers
	seat.Nodes = max(seat.Nodes, s.next.Node)
	s.given[asker] = seat
	return seatAnswer{Seat: seat}
}
