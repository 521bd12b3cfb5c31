package simd

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"sync"
	"unsafe"
)

// This file has the kernels behind the lossy codecs of package codec: floats to integers of eight
// or four bits, to powers of two, and to signs. simd.go says what each computes.

// BlockLen is how many elements share a scale.
const BlockLen = 256

// Blocks returns how many blocks n elements make.
func Blocks(n int) int { return (n + BlockLen - 1) / BlockLen }

// A quantiser is made of a few loops, each over blocks of n elements; the numbers between
// them, one for each block, are computed in Go.
type quantiser struct {
	maxima     func(dst, x []float32, n int)                         // dst = MaxAbs of every block of x
	round      func(q []int8, x, by []float32, n int)                // q = x * by, with a factor for every block
	sums       func(dst []uint32, x []float32, n int)                // dst = the sum of the bits of every block
	dither     func(q []int8, x, by []float32, from []uint32, n int) // round, up or down by chance
	dequantise func(dst []float32, q []int8, scales []float32, n int)
	power      func(dst []uint8, x []float32, from []uint32, n int) // see Powers
}

// quantum is how many elements are in work at a time: few enough to be in the first
// cache still when they are read again.
const quantum = 4096

// A scratch holds the numbers between the loops. It is pooled, because it would escape to
// the heap through the calls of function values.
type scratch struct {
	by   [quantum / NibbleLen]float32
	from [quantum / NibbleLen]uint32
	q    [quantum]int8
	sums [quantum / BlockLen * signSums]float32
}

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// Quantise is the kernel of that name.
func (k quantiser) Quantise(q []int8, scales, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	q, scales = q[:len(x)], scales[:Blocks(len(x))]
	for len(x) > 0 {
		n := min(quantum, len(x))
		s := scales[:Blocks(n)]
		k.part(w, q[:n], s, x[:n], bytes8, -1)
		q, scales, x = q[n:], scales[len(s):], x[n:]
	}
}

// Dequantise is the kernel of that name.
func (k quantiser) Dequantise(dst []float32, q []int8, scales []float32) {
	k.dequantise(dst, q, scales, BlockLen)
}

// A width describes quantisation to integers of so many bits.
type width struct {
	block, bytes int     // elements that share a scale, and the bytes that they take
	most         uint32  // the greatest number, and a mask of as many bits
	scale        float32 // the greatest of which most are still finite
}

var (
	bytes8  = newWidth(BlockLen, BlockLen, 127)
	nibbles = newWidth(NibbleLen, NibbleLen/2, 7)
)

func newWidth(block, bytes int, most uint32) width {
	return width{block, bytes, most, math.Float32frombits(math.Float32bits(math.MaxFloat32/float32(most)) &^ most)}
}

// part quantises a quantum, by chance if at, its place in the vector, is not negative.
func (k quantiser) part(w *scratch, q []int8, scales, x []float32, as width, at int) {
	by := w.by[:len(scales)]
	k.maxima(scales, x, as.block)
	for i, m := range scales {
		scales[i], by[i] = as.units(m)
	}
	if at < 0 {
		k.round(q, x, by, as.block)
	} else {
		k.dither(q, x, by, k.draws(w.from[:len(scales)], x, as.block, at), as.block)
	}
	for i, v := range scales {
		if v != v {
			clear(block(q, i, as.block))
		}
	}
}

// units returns the scale of a block, its greatest magnitude divided by the greatest
// number and rounded up, and by what its elements are multiplied. As many low bits of a
// scale are zero as the numbers have: their products are exact then.
func (as width) units(maxAbs float32) (scale, by float32) {
	switch {
	case !(maxAbs <= math.MaxFloat32):
		return math.Float32frombits(infinity | quiet), 0
	case maxAbs < float32(as.most)*0x1p-126: // the scale would not be normal
		return 0, 0
	}
	scale = min(as.scale, math.Float32frombits((math.Float32bits(maxAbs/float32(as.most))+as.most)&^as.most))
	return scale, 1 / scale
}

// has reports whether scale can be that of numbers that are not all zero.
func (as width) has(scale float32) bool {
	return math.Float32bits(scale)&as.most == 0 && scale >= 0x1p-126 && scale <= as.scale
}

// AreQuantised reports whether q and scales are what Quantise makes of some vector, where
// x is what Dequantise has made of them: if so, Quantise makes them again of x.
func (k quantiser) AreQuantised(x []float32, q []int8, scales []float32) bool {
	return k.valid(x, asBytes(q), scales, bytes8)
}

// valid reports whether q and scales can be the result of quantising: in each block the
// greatest magnitude must be exactly the greatest integer times the scale.
func (k quantiser) valid(x []float32, q []byte, scales []float32, as width) bool {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for i := 0; i < len(scales); i += len(w.by) {
		most := w.by[:min(len(w.by), len(scales)-i)]
		k.maxima(most, x[i*as.block:min((i+len(most))*as.block, len(x))], as.block)
		for j, m := range most {
			switch s := scales[i+j]; math.Float32bits(s) {
			case 0, infinity | quiet:
				if len(bytes.TrimLeft(block(q, i+j, as.bytes), "\x00")) > 0 {
					return false
				}
			default:
				if !as.has(s) || m != float32(as.most)*s {
					return false
				}
			}
		}
	}
	return true
}

func asBytes(q []int8) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(q))), len(q))
}

// maxAbs compares integers: without their signs floats are ordered as their bits
// are, and NaN above all. Four at a time do not wait for each other.
func maxAbs(x []float32) float32 {
	var a, b, c, d uint32
	for ; len(x) >= 4; x = x[4:] {
		a = max(a, math.Float32bits(x[0])&^signBit)
		b = max(b, math.Float32bits(x[1])&^signBit)
		c = max(c, math.Float32bits(x[2])&^signBit)
		d = max(d, math.Float32bits(x[3])&^signBit)
	}
	for _, v := range x {
		a = max(a, math.Float32bits(v)&^signBit)
	}
	return math.Float32frombits(max(a, b, c, d))
}

func maxima(dst, x []float32, n int) {
	for i := range dst {
		dst[i] = maxAbs(block(x, i, n))
	}
}

// round adds a number so large that its last place is 1, which rounds, and cuts
// the sum.
func round(q []int8, x, by []float32, n int) {
	for i, f := range by {
		x, q := block(x, i, n), block(q, i, n)
		q = q[:len(x)]
		for j, v := range x {
			q[j] = int8(math.Float32bits(float32(v*f) + large))
		}
	}
}

const large = 3 << 22

func dequantise(dst []float32, q []int8, scales []float32, n int) {
	q = q[:len(dst)]
	for i, s := range scales[:(len(dst)+n-1)/n] {
		dst, q := block(dst, i, n), block(q, i, n)
		q = q[:len(dst)]
		for j := range dst {
			dst[j] = float32(q[j]) * s
		}
	}
}

// block returns block i of x, of n elements or fewer.
func block[T any](x []T, i, n int) []T {
	return x[i*n : min((i+1)*n, len(x))]
}

// Where numbers are rounded up or down by chance, the chance follows from the numbers, so
// that a run can be played again. Element i of a vector draws (h + i*stride) mod 2^23,
// where h is a hash of its block. Over many blocks that is any number as often as any
// other; within one the draws are spread evenly, since stride is 2^23 times the golden
// ratio's fraction, and errors of neighbours cancel sooner than if they were independent.
const stride = 5184445

// draws writes the number with which each block of x begins, the first of them at an
// element of the vector.
func (k quantiser) draws(from []uint32, x []float32, n, at int) []uint32 {
	k.sums(from, x, n)
	for i, h := range from {
		from[i] = mix(h) + uint32(at+i*n)*stride
	}
	return from
}

// mix lets every bit of h change half of the others: it ends MurmurHash3.
func mix(h uint32) uint32 {
	h = (h ^ h>>16) * 0x85ebca6b
	h = (h ^ h>>13) * 0xc2b2ae35
	return h ^ h>>16
}

func sumBits(dst []uint32, x []float32, n int) {
	for i := range dst {
		dst[i] = 0
		for _, v := range block(x, i, n) {
			dst[i] += math.Float32bits(v)
		}
	}
}

// dither adds between -1/2 and 1/2 before it rounds, in steps of 2^-15. It stays so far
// from both ends that what is a whole number but for its last bits stays that number.
func dither(q []int8, x, by []float32, from []uint32, n int) {
	for i, f := range by {
		x, q, r := block(x, i, n), block(q, i, n), from[i]
		q = q[:len(x)]
		for j, v := range x {
			t := float32(v*f) + (math.Float32frombits(r&0x7fff00|0x3f800080) - 1.5)
			q[j] = int8(math.Float32bits(t + large))
			r += stride
		}
	}
}

const (
	leastPower = 32  // the exponent, as float32 has it, that is written as 0
	noPower    = 127 // stands for what is no number, or too large
)

// Powers is the kernel of that name.
func (k quantiser) Powers(dst []uint8, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	dst = dst[:len(x)]
	for at := 0; at < len(x); at += quantum {
		hi := min(at+quantum, len(x))
		from := k.draws(w.from[:Blocks(hi-at)], x[at:hi], BlockLen, at)
		k.power(dst[at:hi], x[at:hi], from, BlockLen)
	}
}

// powers adds the draw to the fraction: what carries into the exponent is rounded up.
func powers(dst []uint8, x []float32, from []uint32, n int) {
	for i, r := range from {
		x, dst := block(x, i, n), block(dst, i, n)
		dst = dst[:len(x)]
		for j, v := range x {
			u := math.Float32bits(v)
			e := int32((u&^signBit+r&(1<<23-1))>>23) - leastPower
			dst[j] = uint8(u>>24&0x80) | uint8(min(max(e, 0), noPower))
			r += stride
		}
	}
}

func fromPowers(dst []float32, src []uint8) {
	src = src[:len(dst)]
	for i, b := range src {
		dst[i] = powerTable[b]
	}
}

var powerTable = func() (t [256]float32) {
	for b := range t {
		sign := uint32(b&0x80) << 24
		switch e := uint32(b & 0x7f); e {
		case 0:
			t[b] = math.Float32frombits(sign)
		case noPower:
			t[b] = math.Float32frombits(sign | infinity | quiet)
		default:
			t[b] = math.Float32frombits(sign | (e+leastPower)<<23)
		}
	}
	return t
}()

// A signer is made of two loops over blocks of BlockLen elements.
type signer struct {
	// sum writes the sign bits of x and, for each block, the sums of the elements without
	// the bit by their place modulo 16, then of those with it. So all forms add in one order.
	sum func(signs []byte, sums, x []float32)
	// FromSigns is dst = the first or the second of the two means of its block.
	FromSigns func(dst []float32, signs []byte, means []float32)
}

// signSums is how many sums a block has.
const signSums = 32

const (
	// mostMean is so small that BlockLen of it are finite.
	mostMean = 0x1p119
	// spareMean are the low bits of a mean that are zero: the sum of BlockLen or fewer
	// equal ones is exact then, in any order.
	spareMean = BlockLen - 1
)

// Signs is the kernel of that name.
func (k signer) Signs(signs []byte, means, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for len(x) > 0 {
		n := min(quantum, len(x))
		sums := w.sums[:signSums*Blocks(n)]
		k.sum(signs, sums, x[:n])
		for i := range Blocks(n) {
			size := len(block(x[:n], i, BlockLen))
			b := signs[i*BlockLen/8:][:(size+7)/8]
			minus := count(b)
			s, m := block(sums, i, signSums), block(means, i, 2)
			m[0], m[1] = mean(s[:signSums/2], size-minus), mean(s[signSums/2:], minus)
			if !(m[0] <= mostMean && m[1] >= -mostMean) {
				m[0], m[1] = math.Float32frombits(noMean), math.Float32frombits(noMean)
				clear(b)
			}
			m[1] = math.Float32frombits(math.Float32bits(m[1]) | signBit) // also of 0, so that the sign stays
		}
		x, signs, means = x[n:], signs[n/8:], means[2*Blocks(n):]
	}
}

const noMean = infinity | quiet

// mean rounds the mean of n elements with these sums.
func mean(sums []float32, n int) (m float32) {
	for _, s := range sums {
		m += s
	}
	return math.Float32frombits((math.Float32bits(m/float32(max(n, 1))) + spareMean/2 + 1) &^ spareMean)
}

func count(b []byte) (n int) {
	for ; len(b) >= 8; b = b[8:] {
		n += bits.OnesCount64(binary.LittleEndian.Uint64(b))
	}
	for _, c := range b {
		n += bits.OnesCount8(c)
	}
	return n
}

// AreSigns reports whether signs and means are what Signs makes of some vector: if so, it
// makes them again of what FromSigns makes of them.
func AreSigns(signs []byte, means []float32) bool {
	for i := 0; i < len(means); i += 2 {
		plus, minus := math.Float32bits(means[i]), math.Float32bits(means[i+1])
		switch {
		case plus == noMean && minus == signBit|noMean:
			if count(block(signs, i/2, BlockLen/8)) > 0 {
				return false
			}
		case (plus|minus)&spareMean != 0, !(means[i] <= mostMean && means[i+1] >= -mostMean), plus >= signBit, minus < signBit:
			return false
		}
	}
	return true
}

func sumSigns(signs []byte, sums, x []float32) {
	clear(sums)
	clear(signs[:(len(x)+7)/8])
	for i, v := range x {
		sign := math.Float32bits(v) >> 31
		signs[i/8] |= byte(sign << (i % 8))
		sums[uint32(i/BlockLen*signSums+i%16)|sign<<4] += v
	}
}

func fromSigns(dst []float32, signs []byte, means []float32) {
	for i := range dst {
		dst[i] = means[i/BlockLen*2+int(signs[i/8]>>(i%8)&1)]
	}
}

// NibbleLen is how many elements share a scale where each has four bits.
const NibbleLen = 64

// NibbleBlocks returns how many such blocks n elements make.
func NibbleBlocks(n int) int { return (n + NibbleLen - 1) / NibbleLen }

// Bytes hold two elements: of a block of n those from 0 in the low halves, those from
// (n+1)/2 in the high ones. So eight bytes are made of eight and eight at a time.

// Nibbles is the kernel of that name.
func (k quantiser) Nibbles(dst []byte, scales, x []float32, chance bool) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for at := 0; at < len(x); at += quantum {
		x, scales := x[at:min(at+quantum, len(x))], scales[at/NibbleLen:]
		place := -1
		if chance {
			place = at
		}
		k.part(w, w.q[:len(x)], scales[:NibbleBlocks(len(x))], x, nibbles, place)
		join(dst[at/2:], w.q[:len(x)])
	}
}

// FromNibbles is the kernel of that name.
func (k quantiser) FromNibbles(dst []float32, src []byte, scales []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for at := 0; at < len(dst); at += quantum {
		dst := dst[at:min(at+quantum, len(dst))]
		split(w.q[:len(dst)], src[at/2:])
		k.dequantise(dst, w.q[:len(dst)], scales[at/NibbleLen:], NibbleLen)
	}
}

const (
	low  = 0x0f0f0f0f0f0f0f0f
	each = 0x0101010101010101
)

func join(dst []byte, q []int8) {
	for ; len(q) >= NibbleLen; q, dst = q[NibbleLen:], dst[NibbleLen/2:] {
		b, dst := asBytes(q[:NibbleLen]), dst[:NibbleLen/2]
		for i := 0; i < NibbleLen/2; i += 8 {
			lo, hi := binary.LittleEndian.Uint64(b[i:]), binary.LittleEndian.Uint64(b[i+NibbleLen/2:])
			binary.LittleEndian.PutUint64(dst[i:], lo&low|hi&low<<4)
		}
	}
	half := (len(q) + 1) / 2
	for i := range half {
		dst[i] = byte(q[i]) & 15
		if i+half < len(q) {
			dst[i] |= byte(q[i+half]) << 4
		}
	}
}

func split(q []int8, src []byte) {
	for ; len(q) >= NibbleLen; q, src = q[NibbleLen:], src[NibbleLen/2:] {
		b, src := asBytes(q[:NibbleLen]), src[:NibbleLen/2]
		for i := 0; i < NibbleLen/2; i += 8 {
			u := binary.LittleEndian.Uint64(src[i:])
			binary.LittleEndian.PutUint64(b[i:], extend(u&low))
			binary.LittleEndian.PutUint64(b[i+NibbleLen/2:], extend(u>>4&low))
		}
	}
	half := (len(q) + 1) / 2
	for i := range half {
		q[i] = int8(src[i]<<4) >> 4
		if i+half < len(q) {
			q[i+half] = int8(src[i]) >> 4
		}
	}
}

// extend gives each byte the sign that its lower half has: bit 3 is set where there is
// one, and taking 8 from that carries it up.
func extend(u uint64) uint64 {
	return (u ^ 8*each | 0x80*each) - 8*each ^ 0x80*each
}

// AreNibbles reports whether src and scales are what Nibbles makes of some vector, where x
// is what FromNibbles has made of them: if so, Nibbles makes them again of x.
func (k quantiser) AreNibbles(x []float32, src []byte, scales []float32) bool {
	return k.valid(x, src, scales, nibbles)
}
