package ranks

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// The script sends requests over a socket, and need not wait for their answers. Each request has a region of the shared
// memory, which has its input first and its output afterwards. Both sides are of the same build, so there are no
// versions; channel.py is the other side.
//
// A message is written by one small system call. So a script that is killed leaves no half of one behind, and its spare
// can go on with the same socket.

// A kind is what a request asks for.
type kind uint8

const (
	// Collectives. Those of one group run in the order of their requests.
	kindReduce        kind = iota // the input is replaced by its reduction
	kindReduceScatter             // the input has an equal part for each rank, and the output is the reduction of this rank's
	kindAllGather                 // the inputs are equally long, and the output has those of all ranks
	kindBroadcast                 // the region receives the input of the rank other
	kindGather                    // the output is the length of each rank's input, in 8 bytes, and then the inputs
	kindExchange                  // see exchange
	kindGroup                     // the input lists the ranks of a new group within group, in JSON; tag is its number
	kindEnd                       // the script has ended

	kindSend
	kindReceive // other is -1 for any rank

	kindJoin      // the input is a hello, and the output a place
	kindResize    // see peer.resize
	kindNewcomers // the output tells, in JSON, whether kindRegroup would bring other peers
	kindRegroup   // the output is a place
	kindFail      // the text is the script's error
	kindStore     // the input is a storeCall, and the output a storeReply
	kindLate      // the output lists, in JSON, the ranks for which the request with the number tag waits

	// These have no number of their own, and no region.
	kindBlocked // the script does nothing until the request with this number is answered
	kindForget  // there is a new spare; see journal.forget
	kindResume  // the spare takes over; other is its process. The answer has the number 0, and the last number as its length
	kindAgain   // the spare waits for the request with this number, which was sent before the spare was made
)

func (k kind) isCollective() bool { return k <= kindEnd }

func (k kind) isPiece() bool { return k == kindReduceScatter || k == kindAllGather }

// A request is a message from the script.
type request struct {
	number  uint64 // counts from 1
	steps   uint64 // updates that the script has made
	at      int    // the offset of the region
	size    int    // its bytes
	input   int    // bytes
	tag     int64  // of a message or a piece; in kindReduce it marks gradients, and a positive one identifies their bucket
	group   int    // 0: all ranks
	other   int    // a rank of that group
	kind    kind
	element allreduce.Type
	op      allreduce.Op

	// text has two lines: what all ranks must have called, and where this rank has.
	text string
}

const requestBytes = 6*8 + 2*4 + 2 + 3

func readRequest(in *bufio.Reader) (*request, error) {
	head, err := in.Peek(requestBytes)
	if err != nil {
		return nil, err
	}

	order := binary.NativeEndian
	r := &request{
		number:  order.Uint64(head),
		steps:   order.Uint64(head[8:]),
		at:      int(order.Uint64(head[16:])),
		size:    int(order.Uint64(head[24:])),
		input:   int(order.Uint64(head[32:])),
		tag:     int64(order.Uint64(head[40:])),
		group:   int(int32(order.Uint32(head[48:]))),
		other:   int(int32(order.Uint32(head[52:]))),
		kind:    kind(head[58]),
		element: allreduce.Type(head[59]),
		op:      allreduce.Op(head[60]),
	}

	whole := make([]byte, requestBytes+int(order.Uint16(head[56:])))
	_, err = io.ReadFull(in, whole)
	r.text = string(whole[requestBytes:])
	return r, err
}

// describe turns the text of a request into "all_reduce of 3 float32 at train.py:12".
func describe(text string) string {
	return strings.Replace(strings.TrimSuffix(text, "\n"), "\n", " at ", 1)
}

// A result is how a request has ended.
type result struct {
	length int // of the output
	source int // the rank from which a message has come
	err    error
}

// The statuses of an answer. With all but the first, the region has the text of an error.
const (
	statusDone     = iota
	statusFailed   // a mistake of the scripts
	statusLost     // the ring has broken
	statusOver     // the run has ended without this rank
	statusDiverged // a spare does not repeat what its predecessor did

	statusBusy // see encodeBusy; it has no region
)

// leastRegion is the room that every region has for an error.
const leastRegion = 4096

func statusOf(err error) uint32 {
	switch {
	case err == nil:
		return statusDone
	case errors.As(err, new(lostError)):
		return statusLost
	case errors.Is(err, elastic.ErrOver):
		return statusOver
	case errors.As(err, new(divergedError)):
		return statusDiverged
	}
	return statusFailed
}

// encode returns the answer to the request with a number.
func (r result) encode(number uint64) []byte {
	return encodeAnswer(number, r.length, statusOf(r.err), r.source)
}

// encodeBusy returns a message that precedes the answer to kindResume: a request of the dead process is still running,
// so the spare must not use its region. The length is the start of the region, and the number is its end.
func encodeBusy(r *request) []byte {
	return encodeAnswer(uint64(r.at+max(r.size, leastRegion)), r.at, statusBusy, 0)
}

func encodeAnswer(number uint64, length int, status uint32, source int) []byte {
	order := binary.NativeEndian
	b := order.AppendUint64(make([]byte, 0, 24), number)
	b = order.AppendUint64(b, uint64(length))
	b = order.AppendUint32(b, status)
	return order.AppendUint32(b, uint32(source))
}
