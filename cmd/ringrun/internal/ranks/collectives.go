package ranks

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
)

// Every collective begins with a gather of the ranks' calls. So ranks that disagree get an error that names both, and the
// ring stays usable. Small inputs travel with the calls, and need no second round.

// A call is what a rank announces.
//
//	+----------+--------+----------------+------+------+
//	| offers   | length | length of text | text | data |
//	+----------+--------+----------------+------+------+
//	  1          8        2                                bytes, little-endian
type call struct {
	offers byte
	length uint64 // of the input
	text   string // as in a request
	data   []byte
}

// What a rank offers happens if all do.
const (
	offersCodec  = 1 << iota // see mayEncode
	offersSwitch             // see offerSwitch
)

const (
	callBytes   = 1 + 8 + 2
	inlineBytes = 2 << 10 // the largest input that travels with a call
)

var errCall = errors.New("a rank has sent a malformed description of its collective call")

func (c call) encode() []byte {
	b := make([]byte, 1, callBytes+len(c.text)+len(c.data))
	b[0] = c.offers
	b = binary.LittleEndian.AppendUint64(b, c.length)
	b = binary.LittleEndian.AppendUint16(b, uint16(len(c.text)))
	return append(append(b, c.text...), c.data...)
}

func parseCall(b []byte) (call, error) {
	if len(b) < callBytes {
		return call{}, errCall
	}
	end := callBytes + int(binary.LittleEndian.Uint16(b[9:]))
	if end > len(b) {
		return call{}, errCall
	}
	return call{offers: b[0], length: binary.LittleEndian.Uint64(b[1:]), text: string(b[callBytes:end]), data: b[end:]}, nil
}

// what returns the part of the text that must be equal on all ranks.
func (c call) what() string {
	what, _, _ := strings.Cut(c.text, "\n")
	return what
}

// agree returns the calls of a group by rank, or an error if they differ.
func (g *group) agree(ctx context.Context, mine call) ([]call, error) {
	blobs, err := g.comm.Gather(ctx, mine.encode())
	if err != nil {
		return nil, err
	}

	calls := make([]call, len(blobs))
	for rank, position := range g.positions {
		if calls[rank], err = parseCall(blobs[position]); err != nil {
			return nil, err
		}
		if calls[rank].what() != calls[0].what() {
			return nil, fmt.Errorf("the ranks call different collectives: rank %d is at %s, and rank %d at %s. All ranks of a "+
				"group must make the same calls in the same order", g.ranks[0], describe(calls[0].text), g.ranks[rank], describe(calls[rank].text))
		}
	}
	return calls, nil
}

// collective runs a collective that is not a piece, and returns the length of its output.
func (p *peer) collective(ctx context.Context, w *world, r *request, memory []byte) (int, error) {
	g := w.group(r.group)
	switch {
	case g == nil:
		return 0, errNoGroup
	case r.kind == kindReduce:
		return r.input, p.reduce(ctx, w, g, r, memory[:r.input])
	case r.kind == kindBroadcast:
		return len(memory), g.broadcast(ctx, r, memory)
	case r.kind == kindGather:
		return g.gather(ctx, r, memory)
	case r.kind == kindExchange:
		return len(memory), g.exchange(ctx, r, memory)
	}

	if _, err := g.agree(ctx, call{text: r.text}); err != nil {
		return 0, err
	}
	return 0, p.pinWorld().openGroup(ctx, r.group, int(r.tag), memory[:r.input])
}

var errNoGroup = errors.New("the ranks have changed since this process group was created: create it again")

// reduce is the all-reduce. After one of gradients the ranks may change to a better ring.
func (p *peer) reduce(ctx context.Context, w *world, g *group, r *request, memory []byte) error {
	mine := call{text: r.text}
	if p.mayEncode(g, r) {
		mine.offers |= offersCodec
	}
	if r.tag != 0 && p.offerSwitch(w) {
		mine.offers |= offersSwitch
		defer p.switching.Unlock()
	}
	isInline := inlineSums[r.element] != nil && r.op == allreduce.Sum && len(memory) <= inlineBytes
	if isInline {
		mine.data = memory
	}

	calls, err := g.agree(ctx, mine)
	if err != nil {
		return err
	}
	agreed := mine.offers
	for _, c := range calls {
		agreed &= c.offers
		if len(c.data) != len(mine.data) {
			return errCall
		}
	}

	switch x := allreduce.Over(memory, r.element); {
	case isInline:
		inlineSums[r.element](x, calls)
	case agreed&offersCodec != 0:
		err = p.sumEncoded(ctx, g, r.tag, allreduce.Elements[float32](x))
	default:
		err = g.comm.AllReduce(ctx, x, r.op)
	}
	if err == nil && agreed&offersSwitch != 0 {
		return p.switchRing(ctx, w)
	}
	return err
}

// inlineSums has the types in which scripts add up their losses and counts.
var inlineSums = map[allreduce.Type]func(allreduce.Vector, []call){
	allreduce.Float32: addData[float32],
	allreduce.Float64: addData[float64],
	allreduce.Int32:   addData[int32],
	allreduce.Int64:   addData[int64],
}

// addData sets x to the sum of the data of some calls.
func addData[T allreduce.Number](x allreduce.Vector, calls []call) {
	sum := allreduce.Elements[T](x)
	term := make([]T, len(sum)) // the data is not aligned
	copy(x.Bytes(), calls[0].data)

	for _, c := range calls[1:] {
		copy(allreduce.Of(term).Bytes(), c.data)
		for i := range sum {
			sum[i] += term[i]
		}
	}
}

func (g *group) broadcast(ctx context.Context, r *request, memory []byte) error {
	if len(memory) > inlineBytes {
		if _, err := g.agree(ctx, call{text: r.text}); err != nil {
			return err
		}
		return g.comm.Broadcast(ctx, allreduce.Of(memory), g.positions[r.other])
	}

	calls, err := g.agree(ctx, call{text: r.text, data: memory[:r.input]})
	if err != nil {
		return err
	}
	if copy(memory, calls[r.other].data) != len(memory) {
		return errCall
	}
	return nil
}

func (g *group) gather(ctx context.Context, r *request, memory []byte) (int, error) {
	mine := call{text: r.text, length: uint64(r.input)}
	if r.input <= inlineBytes {
		mine.data = memory[:r.input]
	}
	calls, err := g.agree(ctx, mine)
	if err != nil {
		return 0, err
	}

	table := 8 * len(calls)
	end := table
	for rank, c := range calls {
		if c.length > uint64(len(memory)-end) {
			return 0, fmt.Errorf("%s: rank %d sends %d bytes, which is more than this rank expects", describe(r.text), g.ranks[rank], c.length)
		}
		end += int(c.length)
	}

	if slices.ContainsFunc(calls, func(c call) bool { return c.length != uint64(len(c.data)) }) {
		if err := g.gatherLarge(ctx, calls, memory[:r.input], memory[table:end]); err != nil {
			return 0, err
		}
	}

	at := table
	for rank, c := range calls {
		binary.NativeEndian.PutUint64(memory[8*rank:], c.length)
		at += copy(memory[at:], c.data)
	}
	return end, nil
}

// gatherLarge sets the data of all calls. It uses output for them if the ring has the order of the ranks.
func (g *group) gatherLarge(ctx context.Context, calls []call, input, output []byte) error {
	if !slices.IsSorted(g.positions) {
		output = make([]byte, len(output))
	}
	lengths := make([]int, len(calls))
	for rank, position := range g.positions {
		lengths[position] = int(calls[rank].length)
	}

	parts := make([][]byte, len(calls))
	rest := output
	for position, length := range lengths {
		parts[position], rest = rest[:length], rest[length:]
	}
	for rank, position := range g.positions {
		calls[rank].data = parts[position]
	}

	copy(parts[g.comm.Rank()], input)
	return g.comm.AllGather(ctx, allreduce.Of(output), lengths)
}

// exchange sends a block to each rank, and receives one from each. The region has the lengths of the blocks to send and
// of those to receive, in 8 bytes each, and then the blocks in the same order.
func (g *group) exchange(ctx context.Context, r *request, memory []byte) error {
	size := len(g.ranks)
	table, rest := memory[:16*size], memory[16*size:]
	calls, err := g.agree(ctx, call{text: r.text, data: table})
	if err != nil {
		return err
	}
	if err := g.checkBlocks(calls); err != nil {
		return err
	}

	blocks := make([]allreduce.Vector, 2*size)
	for i := range blocks {
		length := binary.NativeEndian.Uint64(table[8*i:])
		blocks[i/size*size+g.positions[i%size]] = allreduce.Of(rest[:length])
		rest = rest[length:]
	}
	return g.comm.AllToAll(ctx, blocks[size:], blocks[:size])
}

// checkBlocks returns an error unless each rank of an exchange expects what the others send to it.
func (g *group) checkBlocks(calls []call) error {
	size := len(calls)
	if slices.ContainsFunc(calls, func(c call) bool { return len(c.data) != 16*size }) {
		return errCall
	}

	for from, sender := range calls {
		for to, receiver := range calls {
			sent := binary.NativeEndian.Uint64(sender.data[8*to:])
			expected := binary.NativeEndian.Uint64(receiver.data[8*(size+from):])
			if sent != expected {
				return fmt.Errorf("rank %d sends %d bytes in %s, and rank %d expects %d in %s",
					g.ranks[from], sent, describe(sender.text), g.ranks[to], expected, describe(receiver.text))
			}
		}
	}
	return nil
}
