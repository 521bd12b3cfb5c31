package simd

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"sync"
	"unsafe"
)

// The kernels behind the lossy codecs of package codec: floats to integers of eight or four bits, to
// powers of two, and to signs. simd.go documents what each computes. A kernel works on blocks of
// elements that share a scale, and calls inner loops that have a Go version here and one in assembly.

// BlockLen is how many elements share a scale.
const BlockLen = 256

// Blocks returns how many blocks n elements make.
func Blocks(n int) int { return (n + BlockLen - 1) / BlockLen }

// A quantiser holds the inner loops of the quantising kernels, each over blocks of n elements. Its
// methods compute the per-block values between these loops, in Go.
type quantiser struct {
	maxima     func(dst, x []float32, n int)                         // dst = MaxAbs of every block of x
	round      func(q []int8, x, by []float32, n int)                // q = x * by, with a factor for every block
	sums       func(dst []uint32, x []float32, n int)                // dst = the sum of the bits of every block
	dither     func(q []int8, x, by []float32, from []uint32, n int) // like round, but stochastic
	dequantise func(dst []float32, q []int8, scales []float32, n int)
	power      func(dst []uint8, x []float32, from []uint32, n int) // see Powers
}

// batchLen is how many elements are processed at a time: few enough to be still in the
// L1 cache when they are read again.
const batchLen = 4096

// A scratch holds the values passed between the loops. It is pooled, because it would escape to
// the heap through the calls of function values.
type scratch struct {
	by   [batchLen / NibbleLen]float32
	from [batchLen / NibbleLen]uint32
	q    [batchLen]int8
	sums [batchLen / BlockLen * signSums]float32
}

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// Quantise implements simd.Quantise.
func (k quantiser) Quantise(q []int8, scales, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	q, scales = q[:len(x)], scales[:Blocks(len(x))]
	for len(x) > 0 {
		n := min(batchLen, len(x))
		s := scales[:Blocks(n)]
		k.quantiseBatch(w, q[:n], s, x[:n], bytes8, -1)
		q, scales, x = q[n:], scales[len(s):], x[n:]
	}
}

// Dequantise implements simd.Dequantise.
func (k quantiser) Dequantise(dst []float32, q []int8, scales []float32) {
	k.dequantise(dst, q, scales, BlockLen)
}

// A width describes quantisation to integers of so many bits.
type width struct {
	block, bytes int     // elements that share a scale, and the bytes that they take
	most         uint32  // the greatest integer; also the mask of a scale's zero bits
	scale        float32 // the greatest scale for which most*scale is finite
}

var (
	bytes8  = newWidth(BlockLen, BlockLen, 127)
	nibbles = newWidth(NibbleLen, NibbleLen/2, 7)
)

func newWidth(block, bytes int, most uint32) width {
	return width{block, bytes, most, math.Float32frombits(math.Float32bits(math.MaxFloat32/float32(most)) &^ most)}
}

// quantiseBatch quantises one batch. If at, its index in the vector, is not negative, it rounds stochastically.
func (k quantiser) quantiseBatch(w *scratch, q []int8, scales, x []float32, as width, at int) {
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

// units returns the scale of a block, which is maxAbs/most rounded up, and its reciprocal.
// The scale has as many low zero bits as the integers have bits, so their products are exact.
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

// validScale reports whether units can return scale for a finite block that is not all zero.
func (as width) validScale(scale float32) bool {
	return math.Float32bits(scale)&as.most == 0 && scale >= 0x1p-126 && scale <= as.scale
}

// AreQuantised reports whether Quantise could have written q and scales; x must be their
// dequantised form. If so, quantising x gives q and scales again.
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
				if !as.validScale(s) || m != float32(as.most)*s {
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

// maxAbs compares bits as integers: without the sign they have the order of the floats, with
// NaN greatest. Four accumulators avoid a dependency chain.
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

// round rounds to nearest even by adding large, whose unit in the last place is 1. The low
// bits of the sum are then the integer.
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

// Stochastic rounding derives its random numbers (draws) from the data, so that a run is
// reproducible. Element i of a vector draws (h + i*stride) mod 2^23, where h is a hash of
// its block. Over many blocks the draws are uniform. Within a block they are evenly spread,
// since stride is 2^23 times the fraction of the golden ratio, so the errors of neighbours
// cancel faster than with independent draws.
const stride = 5184445

// draws stores the first draw of each block of x in from; at is the index of x[0] in the vector.
func (k quantiser) draws(from []uint32, x []float32, n, at int) []uint32 {
	k.sums(from, x, n)
	for i, h := range from {
		from[i] = mix(h) + uint32(at+i*n)*stride
	}
	return from
}

// mix is the finalizer of MurmurHash3.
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

// dither adds noise between -1/2 and 1/2, in steps of 2^-15, before it rounds. The noise keeps
// enough distance from ±1/2 that an integer with a tiny rounding error stays that integer.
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
	leastPower = 32  // the biased float32 exponent that is encoded as 0
	noPower    = 127 // encodes NaN and overflow
)

// Powers implements simd.Powers.
func (k quantiser) Powers(dst []uint8, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	dst = dst[:len(x)]
	for at := 0; at < len(x); at += batchLen {
		hi := min(at+batchLen, len(x))
		from := k.draws(w.from[:Blocks(hi-at)], x[at:hi], BlockLen, at)
		k.power(dst[at:hi], x[at:hi], from, BlockLen)
	}
}

// powers adds the draw to the mantissa: a carry into the exponent rounds the element up.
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

// A signer holds the two inner loops of the one-bit codec, over blocks of BlockLen elements.
type signer struct {
	// sum writes the sign bits of x, and per block 16 sums of the positive elements, by index modulo
	// 16, then 16 of the negative ones. So all implementations add in the same order.
	sum func(signs []byte, sums, x []float32)
	// FromSigns is dst = the first or the second of the two means of its block.
	FromSigns func(dst []float32, signs []byte, means []float32)
}

// signSums is how many sums a block has.
const signSums = 32

const (
	// mostMean is the largest mean of which BlockLen copies have a finite sum.
	mostMean = 0x1p119
	// spareMean masks the low bits of a mean, which are zero so that the sum of up to
	// BlockLen equal means is exact in any order.
	spareMean = BlockLen - 1
)

// Signs implements simd.Signs.
func (k signer) Signs(signs []byte, means, x []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for len(x) > 0 {
		n := min(batchLen, len(x))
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
			m[1] = math.Float32frombits(math.Float32bits(m[1]) | signBit) // also for 0, so that decoding keeps the sign
		}
		x, signs, means = x[n:], signs[n/8:], means[2*Blocks(n):]
	}
}

const noMean = infinity | quiet

// mean returns the rounded mean of n elements, given their partial sums.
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

// AreSigns reports whether Signs could have written signs and means. If so, decoding and
// encoding them gives the same again.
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

// A byte holds two elements. In a block of n, the low nibbles hold the elements from 0, and the high
// nibbles those from (n+1)/2. So join and split can work on 64-bit words.

// Nibbles implements simd.Nibbles.
func (k quantiser) Nibbles(dst []byte, scales, x []float32, chance bool) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for at := 0; at < len(x); at += batchLen {
		x, scales := x[at:min(at+batchLen, len(x))], scales[at/NibbleLen:]
		place := -1
		if chance {
			place = at
		}
		k.quantiseBatch(w, w.q[:len(x)], scales[:NibbleBlocks(len(x))], x, nibbles, place)
		join(dst[at/2:], w.q[:len(x)])
	}
}

// FromNibbles implements simd.FromNibbles.
func (k quantiser) FromNibbles(dst []float32, src []byte, scales []float32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for at := 0; at < len(dst); at += batchLen {
		dst := dst[at:min(at+batchLen, len(dst))]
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

// extend sign-extends the low nibble of each byte of u.
func extend(u uint64) uint64 {
	return (u ^ 8*each | 0x80*each) - 8*each ^ 0x80*each
}

// AreNibbles is AreQuantised for the output of Nibbles.
func (k quantiser) AreNibbles(x []float32, src []byte, scales []float32) bool {
	return k.valid(x, src, scales, nibbles)
}
