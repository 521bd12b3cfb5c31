// Each function does len(w) elements, a positive multiple of 8, as the function of the same name in kernel.go
// does: the same operations in the same order, none of them fused. In the loops DX
// counts bytes up to CX. The fields are those of coef.

// The gradient in Y11 = clamp(g·scale) + l2·w; w in Y12. Uses Y0 to Y3, Y13.
#define GRADIENT \
	VMULPT  (SI)(DX*1), Y0, Y11; \
	VMINPT  Y1, Y11, Y11; \
	VMAXPT  Y2, Y11, Y11; \
	VMOVUPS (DI)(DX*1), Y12; \
	VMULPT  Y12, Y3, Y13; \
	VADDPT  Y13, Y11, Y11

// The mean square in Y15, of gradients in Y11. Uses Y8, Y9, Y13, Y14.
#define SQUARE \
	VMULPT  (R9)(DX*1), Y8, Y15; \
	ROOTED(Y11, Y13); \
	VMULPT  Y9, Y13, Y14; \
	VMULPT  Y13, Y14, Y14; \
	VADDPT  Y14, Y15, Y15; \
	ALIVE_SQUARE(Y15, Y14); \
	VMOVUPS Y15, (R9)(DX*1)

// Y13 = rate·mean/(√Y15 + eps). Uses Y4, Y6, Y7, Y10, Y14, Y15.
#define MEAN \
	VSQRTPT Y15, Y15; \
	VADDPT  Y10, Y15, Y15; \
	VMULPT  (R8)(DX*1), Y6, Y13; \
	VMULPT  Y7, Y11, Y14; \
	VADDPT  Y14, Y13, Y13; \
	ALIVE(Y13, Y14); \
	VMOVUPS Y13, (R8)(DX*1); \
	VMULPT  Y4, Y13, Y13; \
	VDIVPT  Y15, Y13, Y13

// w = keep·w - Y13. Uses Y5.
#define MOVE \
	VMULPT  Y5, Y12, Y12; \
	VSUBPT  Y13, Y12, Y12; \
	VMOVUPS Y12, (DI)(DX*1)

// Y0 scale, Y1 clip, Y2 -clip, Y3 l2, Y4 rate, Y5 keep.
#define COMMON \
	IMULQ        $SIZE, CX; \
	XORQ         DX, DX; \
	VBROADCASTST FIELD(0), Y0; \
	VBROADCASTST FIELD(1), Y1; \
	VPCMPEQD     Y2, Y2, Y2; \
	VPSLLT       $(8*SIZE-1), Y2, Y2; \
	VXORPS       Y1, Y2, Y2; \
	VBROADCASTST FIELD(2), Y3; \
	VBROADCASTST FIELD(3), Y4; \
	VBROADCASTST FIELD(4), Y5

// func(w, grad []T, c coef[T])
TEXT SGD(SB), NOSPLIT, $0
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ w_len+8(FP), CX
	LEAQ c+48(FP), AX
	COMMON

loop:
	AHEAD(DI)
	AHEAD(SI)
	GRADIENT
	VMULPT Y4, Y11, Y13
	MOVE
	ADDQ   $32, DX
	CMPQ   DX, CX
	JB     loop
	VZEROUPPER
	RET

// func(w, grad, v []T, c coef[T])
TEXT MOMENTUM(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ v_base+48(FP), R8
	MOVQ w_len+8(FP), CX
	LEAQ c+72(FP), AX
	COMMON
	LIMITS(10)
	VBROADCASTST FIELD(5), Y6 // beta1

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R8)
	GRADIENT
	VMULPT  (R8)(DX*1), Y6, Y13
	VADDPT  Y11, Y13, Y13
	ALIVE(Y13, Y14)
	VMOVUPS Y13, (R8)(DX*1)
	VMULPT  Y4, Y13, Y13
	MOVE
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, v []T, c coef[T])
TEXT NESTEROV(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ v_base+48(FP), R8
	MOVQ w_len+8(FP), CX
	LEAQ c+72(FP), AX
	COMMON
	LIMITS(10)
	VBROADCASTST FIELD(5), Y6 // beta1

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R8)
	GRADIENT
	VMULPT  (R8)(DX*1), Y6, Y13
	VADDPT  Y11, Y13, Y13
	ALIVE(Y13, Y14)
	VMOVUPS Y13, (R8)(DX*1)
	VMULPT  Y6, Y13, Y13
	VADDPT  Y11, Y13, Y13
	VMULPT  Y4, Y13, Y13
	MOVE
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, v []T, c coef[T])
TEXT RMSPROP(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ v_base+48(FP), R9
	MOVQ w_len+8(FP), CX
	LEAQ c+72(FP), AX
	COMMON
	LIMITS(10)
	VBROADCASTST FIELD(7), Y8  // beta2
	VBROADCASTST FIELD(8), Y9  // new2
	VBROADCASTST FIELD(9), Y10 // eps

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R9)
	GRADIENT
	SQUARE
	VADDPT  Y10, Y15, Y15
	VSQRTPT Y15, Y15
	VMULPT  Y4, Y11, Y13
	VDIVPT  Y15, Y13, Y13
	MOVE
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, m, v []T, c coef[T])
TEXT ADAM(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ m_base+48(FP), R8
	MOVQ v_base+72(FP), R9
	MOVQ w_len+8(FP), CX
	LEAQ c+96(FP), AX
	COMMON
	LIMITS(10)
	VBROADCASTST FIELD(5), Y6  // beta1
	VBROADCASTST FIELD(6), Y7  // new1
	VBROADCASTST FIELD(7), Y8  // beta2
	VBROADCASTST FIELD(8), Y9  // new2
	VBROADCASTST FIELD(9), Y10 // eps

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R8)
	AHEAD(R9)
	GRADIENT
	SQUARE
	MEAN
	MOVE
	ADDQ $32, DX
	CMPQ DX, CX
	JB   loop
	VZEROUPPER
	RET

// func(u, w, grad, m, v []T, c coef[T])
TEXT LAMB(SB), NOSPLIT, $128
	MOVQ u_base+0(FP), R10
	MOVQ w_base+24(FP), DI
	MOVQ grad_base+48(FP), SI
	MOVQ m_base+72(FP), R8
	MOVQ v_base+96(FP), R9
	MOVQ w_len+32(FP), CX
	LEAQ c+120(FP), AX
	COMMON
	LIMITS(10)
	VBROADCASTST FIELD(5), Y6  // beta1
	VBROADCASTST FIELD(6), Y7  // new1
	VBROADCASTST FIELD(7), Y8  // beta2
	VBROADCASTST FIELD(8), Y9  // new2
	VBROADCASTST FIELD(9), Y10 // eps

loop:
	GRADIENT
	SQUARE
	MEAN
	VMULPT  Y5, Y12, Y12
	VADDPT  Y12, Y13, Y13
	VMOVUPS Y13, (R10)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(x []T) [8]float64
TEXT SQUARES(SB), NOSPLIT, $0
	MOVQ   x_base+0(FP), SI
	MOVQ   x_len+8(FP), CX
	VXORPD Y0, Y0, Y0
	VXORPD Y1, Y1, Y1

loop:
	LOAD_DOUBLES (SI), Y2
	LOAD_DOUBLES (4*SIZE)(SI), Y3
	VMULPD       Y2, Y2, Y2
	VMULPD       Y3, Y3, Y3
	VADDPD       Y2, Y0, Y0
	VADDPD       Y3, Y1, Y1
	ADDQ         $(8*SIZE), SI
	SUBQ         $8, CX
	JNZ          loop
	VMOVUPD      Y0, ret_0+24(FP)
	VMOVUPD      Y1, ret_4+56(FP)
	VZEROUPPER
	RET

// func(x []T) [8]T returns the largest magnitude in each of 8 lanes.
TEXT PEAKS(SB), NOSPLIT, $0
	MOVQ    x_base+0(FP), SI
	MOVQ    x_len+8(FP), CX
	LEAQ    ret+24(FP), DI
	VMOVUPS NO_SIGN(SB), Y4
	VPXOR   Y0, Y0, Y0
	VPXOR   Y1, Y1, Y1

	// Y0 has the first lanes and Y1 the last ones, which for float32 are the same.
loop:
	VPAND   (SI), Y4, Y2
	KEEP_LARGER(Y2, Y0, Y3)
	VPAND   (8*SIZE-32)(SI), Y4, Y2
	KEEP_LARGER(Y2, Y1, Y3)
	ADDQ    $(8*SIZE), SI
	SUBQ    $8, CX
	JNZ     loop
	VMOVUPS Y0, (DI)
	VMOVUPS Y1, (8*SIZE-32)(DI)
	VZEROUPPER
	RET
