package main

import (
	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	. "github.com/mmcloughlin/avo/reg"
)

// Generators for the assembly of stochastic rounding: the random numbers (draws), and the codec that
// rounds to powers of two. The Go versions are in ../quantise.go; stride there explains the draws.

// stride is simd.stride.
const stride = 5184445

// draws holds the random numbers for one vector of elements; only the low 23 bits are used.
type draws struct {
	l                  level
	now, lanes, onward VecVirtual
}

func newDraws(l level) draws {
	d := draws{l, l.vector(), l.vector(), l.constant(uint32(l.width / 4 * stride))}
	strides := make([]uint32, 16)
	for k := range strides {
		strides[k] = uint32(k * stride)
	}
	VMOVUPS(table("strides", strides...), d.lanes)
	return d
}

// start emits the first draws of a block, from the seed at from.
func (d draws) start(from Mem) {
	VPBROADCASTD(from, d.now)
	VPADDD(d.lanes, d.now, d.now)
}

func (d draws) next() { VPADDD(d.onward, d.now, d.now) }

// powers emits the kernel that writes a sign and a 7-bit exponent for each element. It first adds
// a draw to the mantissa: a carry into the exponent rounds the element up.
func powers(l level) {
	TEXT("powers"+l.name, NOSPLIT, "func(dst *uint8, x *float32, from *uint32, blocks, n int)")
	Pragma("noescape")
	dst, x, from, i := pointer("dst"), pointer("x"), pointer("from"), GP64()
	v, pack, d := l.vectors(4), packer(l), newDraws(l)
	fraction, magnitude := l.constant(1<<23-1), l.constant(1<<31-1)
	least, most, sign, zero := l.constant(32), l.constant(127), l.constant(0x80), l.vector()
	l.xor(zero, zero, zero)
	blocks(l, i, func(b Register) { d.start(Mem{Base: from, Index: b, Scale: 4}) }, func() {
		for k := range v {
			u, r := l.vector(), l.vector()
			VMOVUPS(at(x, i, 4, k, l.width), u)
			l.and(magnitude, u, v[k])
			l.and(fraction, d.now, r)
			d.next()
			VPADDD(r, v[k], v[k])
			VPSRLD(Imm(23), v[k], v[k])
			VPSUBD(least, v[k], v[k])
			VPMAXSD(zero, v[k], v[k])
			VPMINSD(most, v[k], v[k])
			VPSRLD(Imm(24), u, u)
			l.and(sign, u, u)
			l.or(u, v[k], v[k])
		}
		pack(v, at(dst, i, 1, 0, 0), true)
	})
	done()
}

// fromPowers emits the inverse of powers.
func fromPowers(l level) {
	TEXT("fromPowers"+l.name, NOSPLIT, "func(dst *float32, src *uint8, n int)")
	Pragma("noescape")
	dst, src, n := pointer("dst"), pointer("src"), pointer("n")
	exponent, least, nan, zero := l.constant(127), l.constant(32), l.constant(0x7fc00000), l.vector()
	l.xor(zero, zero, zero)
	v := l.vectors(4)
	loop(n, l.width/4, len(v), func(i Register, vectors int) {
		for k := range vectors {
			e, f := l.vector(), l.vector()
			VPMOVZXBD(at(src, i, 1, k, l.width/4), v[k])
			l.and(exponent, v[k], e)
			VPSRLD(Imm(7), v[k], v[k])
			VPSLLD(Imm(31), v[k], v[k])
			VPADDD(least, e, f)
			VPSLLD(Imm(23), f, f)
			if l.wide() {
				some, none := K(), K()
				VPTESTMD(e, e, some)
				VPCMPEQD(exponent, e, none)
				VMOVDQA32(nan, none, f)
				VPORD(f, v[k], some, v[k])
			} else {
				t := l.vector()
				VPCMPEQD(exponent, e, t)
				VPAND(nan, t, t)
				VPOR(t, f, f)
				VPCMPEQD(zero, e, t)
				VPANDN(f, t, f)
				VPOR(f, v[k], v[k])
			}
		}
		for k := range vectors {
			VMOVUPS(v[k], at(dst, i, 4, k, l.width))
		}
	})
	done()
}
