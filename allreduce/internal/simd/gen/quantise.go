package main

import (
	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	. "github.com/mmcloughlin/avo/reg"
)

// Generators for the assembly of the quantising codecs and the one-bit codec, and of the non-temporal
// copy. Each function emits instructions through avo. The Go versions are in ../quantise.go.

func quantisation(l level) {
	fold(l, "maxAbs", "float32", VPMAXUD, func() VecVirtual { return l.constant(0x7fffffff) })
	fold(l, "sumBits", "uint32", VPADDD, nil)
	quantise(l, false)
	quantise(l, true)
	dequantise(l)
}

// blocks emits a loop over blocks of n elements. For each block it emits before, then body for
// four vectors at a time, and then after. i is the element index over all blocks.
func blocks(l level, i Register, before func(block Register), body func(), after ...func(block Register)) {
	all, n, b := pointer("blocks"), pointer("n"), GP64()
	XORQ(b, b)
	XORQ(i, i)
	forRange(b, all, 1, func() {
		before(b)
		last := GP64()
		LEAQ(Mem{Base: i, Index: n, Scale: 1}, last)
		forRange(i, last, l.width/4*4, body)
		for _, f := range after {
			f(b)
		}
	})
}

// fold emits a kernel that reduces each block of n elements by op, treating the floats as integers,
// after an AND with mask if there is one. maxAbs masks the sign: the remaining bits have the order
// of the magnitudes, with NaN greatest.
func fold(l level, name, result string, op func(ops ...Op), mask func() VecVirtual) {
	TEXT(name+l.name, NOSPLIT, "func(dst *"+result+", x *float32, parts, n int)")
	Pragma("noescape")
	dst, x, parts, n := pointer("dst"), pointer("x"), pointer("parts"), pointer("n")
	var hide VecVirtual
	if mask != nil {
		hide = mask()
	}
	acc, v, p := l.vectors(4), l.vectors(4), GP64()
	XORQ(p, p)
	forRange(p, parts, 1, func() {
		for _, a := range acc {
			l.xor(a, a, a)
		}
		loop(n, l.width/4, len(v), func(i Register, vectors int) {
			for k := range vectors {
				if mask == nil {
					op(at(x, i, 4, k, l.width), acc[k], acc[k])
					continue
				}
				l.and(at(x, i, 4, k, l.width), hide, v[k])
				op(v[k], acc[k], acc[k])
			}
		})
		op(acc[1], acc[0], acc[0])
		op(acc[3], acc[2], acc[2])
		op(acc[2], acc[0], acc[0])
		VMOVD(across(l, acc[0], op), Mem{Base: dst, Index: p, Scale: 4})
		LEAQ(Mem{Base: x, Index: n, Scale: 4}, x)
	})
	done()
}

// across emits a horizontal reduction of the elements of v.
func across(l level, v VecVirtual, op func(ops ...Op)) Register {
	y, x, t := v.AsY(), v.AsX(), XMM()
	if l.wide() {
		h := YMM()
		VEXTRACTI64X4(Imm(1), v, h)
		op(h, y, y)
	}
	VEXTRACTI128(Imm(1), y, t)
	op(t, x, x)
	VPSHUFD(Imm(0x4e), x, t)
	op(t, x, x)
	VPSHUFD(Imm(0xb1), x, t)
	op(t, x, x)
	return x
}

// quantise emits q = round(x * by), with one factor per block. It rounds to nearest even, or with
// chance set stochastically, from one seed per block.
func quantise(l level, chance bool) {
	if chance {
		TEXT("dither"+l.name, NOSPLIT, "func(q *int8, x, by *float32, from *uint32, blocks, n int)")
	} else {
		TEXT("quantise"+l.name, NOSPLIT, "func(q *int8, x, by *float32, blocks, n int)")
	}
	Pragma("noescape")
	q, x, by, i := pointer("q"), pointer("x"), pointer("by"), GP64()
	factor, v, pack := l.vector(), l.vectors(4), packer(l)
	var d draws
	var from Register
	var fraction, one, middle VecVirtual
	if chance {
		d, from = newDraws(l), pointer("from")
		fraction, one, middle = l.constant(0x7fff00), l.constant(0x3f800080), l.constant(0x3fc00000)
	}
	blocks(l, i, func(b Register) {
		VBROADCASTSS(Mem{Base: by, Index: b, Scale: 4}, factor)
		if chance {
			d.start(Mem{Base: from, Index: b, Scale: 4})
		}
	}, func() {
		for k := range v {
			VMULPS(at(x, i, 4, k, l.width), factor, v[k])
			if chance {
				r := l.vector()
				l.and(fraction, d.now, r)
				l.or(one, r, r)
				VSUBPS(middle, r, r)
				VADDPS(r, v[k], v[k])
				d.next()
			}
			VCVTPS2DQ(v[k], v[k])
		}
		pack(v, at(q, i, 1, 0, 0), false)
	})
	done()
}

// packer returns a function that emits the store of four vectors of 32-bit integers as
// signed or unsigned bytes.
func packer(l level) func(v []VecVirtual, dst Mem, unsigned bool) {
	if l.wide() {
		return func(v []VecVirtual, dst Mem, _ bool) {
			for k := range v {
				VPMOVDB(v[k], dst.Offset(k*l.width/4))
			}
		}
	}
	order := l.vector() // undoes the interleaving of AVX2's packing, which works per 128-bit lane
	VMOVDQU(table("packed", 0, 4, 1, 5, 2, 6, 3, 7), order)
	return func(v []VecVirtual, dst Mem, unsigned bool) {
		VPACKSSDW(v[1], v[0], v[0])
		VPACKSSDW(v[3], v[2], v[2])
		if unsigned {
			VPACKUSWB(v[2], v[0], v[0])
		} else {
			VPACKSSWB(v[2], v[0], v[0])
		}
		VPERMD(v[0], order, v[0])
		VMOVDQU(v[0], dst)
	}
}

// dequantise is dst = q * scale.
func dequantise(l level) {
	TEXT("dequantise"+l.name, NOSPLIT, "func(dst *float32, q *int8, scales *float32, blocks, n int)")
	Pragma("noescape")
	dst, q, scales, i := pointer("dst"), pointer("q"), pointer("scales"), GP64()
	scale, v := l.vector(), l.vectors(4)
	blocks(l, i, func(b Register) {
		VBROADCASTSS(Mem{Base: scales, Index: b, Scale: 4}, scale)
	}, func() {
		for k := range v {
			VPMOVSXBD(at(q, i, 1, k, l.width/4), v[k])
		}
		for k := range v {
			VCVTDQ2PS(v[k], v[k])
			VMULPS(scale, v[k], v[k])
			VMOVUPS(v[k], at(dst, i, 4, k, l.width))
		}
	})
	done()
}

// stream emits a copy with non-temporal stores; dst is aligned to a vector.
func stream(l level) {
	TEXT("stream"+l.name, NOSPLIT, "func(dst, src *byte, n int)")
	Pragma("noescape")
	dst, src, n := pointer("dst"), pointer("src"), pointer("n")
	v := l.vectors(4)
	loop(n, l.width, len(v), func(i Register, vectors int) {
		for k := range vectors {
			VMOVUPS(at(src, i, 1, k, l.width), v[k])
		}
		for k := range vectors {
			VMOVNTPS(v[k], at(dst, i, 1, k, l.width))
		}
	})
	SFENCE() // such stores are not ordered with the others
	done()
}

// signs emits the kernel that writes the sign bits of x, and per block 32 sums: 16 of the positive
// elements, by index modulo 16, then 16 of the negative ones.
func signs(l level) {
	TEXT("signs"+l.name, NOSPLIT, "func(bits *uint8, sums, x *float32, blocks, n int)")
	Pragma("noescape")
	bits, sums, x, i := pointer("bits"), pointer("sums"), pointer("x"), GP64()
	many := 64 / l.width // vectors for 16 sums
	plus, minus := l.vectors(many), l.vectors(many)
	blocks(l, i, func(Register) {
		for k := range many {
			l.xor(plus[k], plus[k], plus[k])
			l.xor(minus[k], minus[k], minus[k])
		}
	}, func() {
		at8 := GP64()
		MOVQ(i, at8)
		SHRQ(Imm(3), at8)
		for k := range 4 {
			v, a := l.vector(), k%many
			VMOVUPS(at(x, i, 4, k, l.width), v)
			if l.wide() {
				m := K()
				VPMOVD2M(v, m)
				KMOVW(m, at(bits, at8, 1, k, 2))
				VADDPS(v, minus[a], m, minus[a])
				KNOTW(m, m)
				VADDPS(v, plus[a], m, plus[a])
				continue
			}
			m, g := l.vector(), GP32()
			VMOVMSKPS(v, g)
			MOVB(g.As8(), at(bits, at8, 1, k, 1))
			VPSRAD(Imm(31), v, m)
			VPANDN(v, m, v)
			VADDPS(v, plus[a], plus[a])
			VPAND(at(x, i, 4, k, l.width), m, m)
			VADDPS(m, minus[a], minus[a])
		}
	}, func(Register) {
		for k, v := range append(plus, minus...) {
			VMOVUPS(v, Mem{Base: sums, Disp: k * l.width})
		}
		ADDQ(Imm(128), sums)
	})
	done()
}

// fromSigns emits the kernel that replaces each sign bit by a mean of its block: the second
// if the bit is set, and otherwise the first.
func fromSigns(l level) {
	TEXT("fromSigns"+l.name, NOSPLIT, "func(dst *float32, bits *uint8, means *float32, blocks, n int)")
	Pragma("noescape")
	dst, bits, means, i := pointer("dst"), pointer("bits"), pointer("means"), GP64()
	plus, minus, each := l.vector(), l.vector(), l.vector()
	if !l.wide() {
		VMOVDQU(table("eachBit", 1, 2, 4, 8, 16, 32, 64, 128), each)
	}
	blocks(l, i, func(b Register) {
		VBROADCASTSS(Mem{Base: means, Index: b, Scale: 8}, plus)
		VBROADCASTSS(Mem{Base: means, Index: b, Scale: 8, Disp: 4}, minus)
	}, func() {
		at8 := GP64()
		MOVQ(i, at8)
		SHRQ(Imm(3), at8)
		for k := range 4 {
			v := l.vector()
			if l.wide() {
				m := K()
				KMOVW(at(bits, at8, 1, k, 2), m)
				VBLENDMPS(minus, plus, m, v)
			} else {
				VPBROADCASTB(at(bits, at8, 1, k, 1), v)
				VPAND(each, v, v)
				VPCMPEQD(each, v, v)
				VBLENDVPS(v, minus, plus, v)
			}
			VMOVUPS(v, at(dst, i, 4, k, l.width))
		}
	})
	done()
}
