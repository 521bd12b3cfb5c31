package compress

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
)

// topK is the compressor that sends only the elements of the greatest magnitude in each tensor: Lin et
// al., "Deep Gradient Compression: Reducing the Communication Bandwidth for Distributed Training" (2018).
// momentum, below, is the rest of that paper. Every peer gathers the elements that all have chosen, and
// adds them in rank order.
//
// For each tensor a peer sends this, or only the count if that is 0:
//
//	+----------------+-------------------+-----------+-------------------+
//	| count uvarint  | elements float32… | bits byte | gaps, Rice code … |   little-endian
//	+----------------+-------------------+-----------+-------------------+
type topK struct {
	share  float64 // fraction of the elements that is sent
	warmUp int     // steps in which more is sent

	blob   []byte
	chosen []uint32 // indexes
	keys   []uint32
}

func newTopK(p *parameters) Method {
	k := &topK{share: p.number("share", 0.001, 1e-6, 1), warmUp: p.integer("warmup", 1000, 0, 1<<30)}
	m := momentum{by: p.number("momentum", 0, 0, 1), clip: p.number("clip", 0, 0, math.MaxFloat32), unmasked: p.integer("mask", 1, 0, 1) == 0}
	f := feedback{compressor: k, name: p.name()}
	if m.by == 0 && m.clip == 0 {
		return &f
	}
	m.feedback = f
	return &m
}

func (*topK) compresses(t Tensor) bool { return !flat(t) }

func (*topK) reset() {}

// shareAt returns the share of elements that a step sends: a quarter at first, then a quarter of
// that, and so on, in four equal parts of the warm-up.
func (k *topK) shareAt(step uint64) float64 {
	if step >= uint64(k.warmUp) {
		return k.share
	}
	stage := 1 + 4*step/uint64(k.warmUp)
	return max(k.share, math.Pow(4, -float64(stage)))
}

func (k *topK) sum(ctx context.Context, c *allreduce.Comm, step uint64, parts []part) error {
	k.blob = k.blob[:0]
	for _, p := range parts {
		n := int(math.Ceil(k.shareAt(step) * float64(len(p.rest))))
		k.choose(p.rest, n, rand.New(rand.NewPCG(step, uint64(p.index))))
		k.blob = appendChosen(k.blob, p.rest, k.chosen)
	}
	blobs, err := c.Gather(ctx, k.blob)
	if err != nil {
		return err
	}
	for _, p := range parts {
		clear(p.To)
		for rank := range blobs {
			if blobs[rank], err = addChosen(p.To, blobs[rank]); err != nil {
				return fmt.Errorf("compress: topk: tensor %s of rank %d: %w", p.Name, rank, err)
			}
		}
	}
	return nil
}

// magnitude returns a key that orders floats by absolute value, with NaN greatest.
func magnitude(v float32) uint32 { return math.Float32bits(v) &^ (1 << 31) }

// choose sets k.chosen to the n elements of the greatest magnitude; ties go to the lower index, and zeros
// are never chosen. It estimates the threshold from a sample, so that few elements need to be ranked.
func (k *topK) choose(x []float32, n int, r *rand.Rand) {
	limit := k.sampleThreshold(x, n, r)
	for _, limit := range []uint32{limit, max(limit, 1<<23+1) - 1<<23, 1} { // as sampled, half of it, all
		k.chosen = k.chosen[:0]
		for i, v := range x {
			if magnitude(v) >= limit {
				k.chosen = append(k.chosen, uint32(i))
			}
		}
		if len(k.chosen) >= n || limit == 1 {
			break
		}
	}
	if len(k.chosen) <= n {
		return
	}
	k.keys = k.keys[:0]
	for _, i := range k.chosen {
		k.keys = append(k.keys, magnitude(x[i]))
	}
	least, equal := nthGreatest(k.keys, n)
	all := k.chosen
	k.chosen = all[:0]
	for j, i := range all {
		if k.keys[j] > least || k.keys[j] == least && equal > 0 {
			k.chosen = append(k.chosen, i)
			if k.keys[j] == least {
				equal--
			}
		}
	}
}

// sampleThreshold estimates a magnitude that at least n elements reach, and not many more.
func (k *topK) sampleThreshold(x []float32, n int, r *rand.Rand) uint32 {
	const few = 8                 // elements above the limit, in the sample
	stride := min(n/few, 100) | 1 // odd, so that it visits all columns of most matrices
	k.keys = k.keys[:0]
	for i := r.IntN(stride); i < len(x); i += stride {
		k.keys = append(k.keys, magnitude(x[i]))
	}
	want := float64(n) / float64(stride)
	if stride > 1 {
		want += 2 * math.Sqrt(want)
	}
	limit, _ := nthGreatest(k.keys, min(len(k.keys), int(math.Ceil(want))))
	return max(1, limit)
}

// nthGreatest returns the nth greatest key, and how many of the n greatest equal it, by radix selection.
func nthGreatest(keys []uint32, n int) (nth uint32, equal int) {
	for shift, known := 24, uint32(0); shift >= 0; shift -= 8 {
		var counts [256]int
		for _, v := range keys {
			if v&known == nth {
				counts[v>>shift&255]++
			}
		}
		digit := 255
		for ; counts[digit] < n; digit-- {
			n -= counts[digit]
		}
		nth |= uint32(digit) << shift
		known |= 255 << shift
	}
	return nth, n
}

// appendChosen encodes the chosen elements of x, and sets them to 0 in x.
func appendChosen(b []byte, x []float32, chosen []uint32) []byte {
	b = binary.AppendUvarint(b, uint64(len(chosen)))
	if len(chosen) == 0 {
		return b
	}
	b = slices.Grow(b, 6*len(chosen))
	for _, i := range chosen {
		b = binary.LittleEndian.AppendUint32(b, math.Float32bits(x[i]))
		x[i] = 0
	}
	return appendGaps(b, chosen, len(x))
}

var errChosen = errors.New("invalid sparse elements")

// addChosen adds the elements at the start of b to x, and returns what follows them.
func addChosen(x []float32, b []byte) ([]byte, error) {
	count, size := binary.Uvarint(b)
	if size <= 0 || count > uint64(len(x)) || 4*count > uint64(len(b)-size) {
		return nil, fmt.Errorf("%w: cannot read %d of %d elements from %d bytes", errChosen, count, len(x), len(b))
	}
	if count == 0 {
		return b[size:], nil
	}
	elements, gaps := b[size:size+4*int(count)], b[size+4*int(count):]
	return eachGap(gaps, int(count), len(x), func(n, i int) {
		x[i] += math.Float32frombits(binary.LittleEndian.Uint32(elements[4*n:]))
	})
}

// appendGaps encodes the gaps between the ascending indexes chosen, out of n, in the code of Rice,
// "Some Practical Universal Noiseless Coding Techniques" (1979). The first byte is the number of low
// bits. Each gap is its high bits in unary (zeros, then a one), followed by its low bits. At a share
// of 0.1 % an index takes 11.5 bits; the entropy is 11.4.
func appendGaps(b []byte, chosen []uint32, n int) []byte {
	low := lowBits(len(chosen), n)
	b = append(b, byte(low))
	var word uint64 // of bits that are not in b yet, fewer than 8 between two gaps
	have, next := 0, uint32(0)
	for _, i := range chosen {
		gap := i - next
		next = i + 1
		zeros := int(gap >> low)
		for ; zeros >= 32; zeros -= 32 {
			b = binary.LittleEndian.AppendUint32(b, uint32(word))
			word >>= 32
		}
		word |= 1 << (have + zeros)
		have += zeros + 1
		b, word, have = flush(b, word, have)
		word |= uint64(gap&(1<<low-1)) << have
		b, word, have = flush(b, word, have+low)
	}
	if have > 0 {
		b = append(b, byte(word))
	}
	return b
}

// flush moves whole bytes from word to b.
func flush(b []byte, word uint64, have int) ([]byte, uint64, int) {
	for ; have >= 8; have -= 8 {
		b = append(b, byte(word))
		word >>= 8
	}
	return b, word, have
}

// lowBits returns the Rice parameter: how many low bits of a gap are written in binary.
func lowBits(count, n int) int {
	mean := float64(n-count) / float64(count)
	return max(0, int(math.Log2(max(1, mean*math.Ln2))))
}

// eachGap decodes count gaps, and calls f with the ordinal k and the index i < n of each element. It
// returns the rest of b.
func eachGap(b []byte, count, n int, f func(k, i int)) ([]byte, error) {
	if len(b) == 0 || b[0] > 31 {
		return nil, fmt.Errorf("%w: the header of the index list is missing or invalid", errChosen)
	}
	low := int(b[0])
	b = b[1:]
	at, next := 0, 0 // position in b, in bits; the lowest possible next index
	for k := range count {
		zeros := 0
		for {
			if at >= 8*len(b) {
				return nil, fmt.Errorf("%w: the data ends after %d of %d indices", errChosen, k, count)
			}
			z := bits.TrailingZeros64(window(b, at) | 1<<56)
			zeros += z
			at += z
			if z < 56 {
				break
			}
		}
		if zeros > n>>low {
			return nil, fmt.Errorf("%w: a gap between indices exceeds the vector length %d", errChosen, n)
		}
		at++
		i := next + zeros<<low + int(window(b, at)&(1<<low-1))
		at += low
		if i < next || i >= n || at > 8*len(b) {
			return nil, fmt.Errorf("%w: index %d is truncated or out of range for %d elements", errChosen, i, n)
		}
		f(k, i)
		next = i + 1
	}
	return b[(at+7)/8:], nil
}

// window returns at least 56 bits of b from bit position at, padded with zeros.
func window(b []byte, at int) uint64 {
	from := min(at/8, len(b))
	if len(b)-from >= 8 {
		return binary.LittleEndian.Uint64(b[from:]) >> (at % 8)
	}
	var rest [8]byte
	copy(rest[:], b[from:])
	return binary.LittleEndian.Uint64(rest[:]) >> (at % 8)
}

// momentum adds the momentum correction, masking and clipping of Deep Gradient Compression. Each peer
// accumulates its own velocity, and the solver must have no momentum: so an element that is sent late
// has the same effect as if it had been sent at once. The velocity of a sent element is set to zero,
// because it would be stale; that is not done in uncompressed tensors.
type momentum struct {
	feedback
	by       float64 // the momentum coefficient
	clip     float64 // limit on the norm of the gradient of all peers together; 0: none
	unmasked bool    // velocities are never set to zero

	velocities, next [][]float32
	own              []Tensor // the tensors, with velocities
	whole            bool     // the last step had Step.Whole
}

// Sum sums the velocities of all peers.
func (m *momentum) Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error {
	if err := m.initResiduals(tensors); err != nil {
		return err
	}
	if m.velocities == nil {
		for _, t := range tensors {
			m.velocities = append(m.velocities, make([]float32, len(t.From)))
			m.next = append(m.next, make([]float32, len(t.From)))
		}
	}
	m.own = append(m.own[:0], tensors...)
	by := s.By * m.clipFactor(s.By, c.Size(), tensors)
	for i, t := range tensors {
		put(m.next[i], m.velocities[i], m.by, nil)
		addTimes(m.next[i], t.From, float32(by))
		m.own[i].From = m.next[i]
	}
	s.By = 1
	m.whole = s.Whole
	return m.feedback.Sum(ctx, c, s, m.own)
}

// mask sets the velocities of the elements that were sent to zero.
func (m *momentum) mask() {
	for _, p := range m.parts {
		for i, left := range p.rest {
			if left == 0 && !m.unmasked {
				m.next[p.index][i] = 0
			}
		}
	}
	for i := range m.next {
		if m.whole {
			clear(m.next[i])
		}
	}
}

// clipFactor returns the factor that limits the norm of this peer's part of the mean, its gradient times by, to
// clip/√peers. Uncorrelated parts of all peers then add up to a norm of clip.
func (m *momentum) clipFactor(by float64, peers int, tensors []Tensor) float64 {
	if m.clip == 0 {
		return 1
	}
	sum := 0.0
	for _, t := range tensors {
		sum += square(t.From)
	}
	if norm, limit := by*math.Sqrt(sum), m.clip/math.Sqrt(float64(peers)); norm > limit && !math.IsInf(norm, 0) {
		return limit / norm
	}
	return 1
}

func addTimes(x, y []float32, by float32) {
	y = y[:len(x)]
	for i := range x {
		x[i] += by * y[i]
	}
}

// Keep commits the velocities and the residuals.
func (m *momentum) Keep() {
	if m.summed {
		m.mask()
		m.velocities, m.next = m.next, m.velocities
	}
	m.feedback.Keep()
}

// Missed implements Method.
func (m *momentum) Missed() {
	m.summed = m.nextIsValid()
	m.Keep()
}

// Forget drops the residuals and the velocities.
func (m *momentum) Forget() {
	for _, s := range m.velocities {
		clear(s)
	}
	m.feedback.Forget()
}
