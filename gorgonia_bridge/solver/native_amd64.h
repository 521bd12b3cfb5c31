// Each function does len(w) elements, a positive multiple of 8, as the function of
// the same name in native.go does: the same operations in the same order, none of them fused. In the loops DX
// counts bytes up to CX, Y11 is the gradient and Y12 the weight. The fields are
// those of nativeCoef.

// Y1 ones, Y2 the bit of the sign, Y4 rate, BX regular.
#define NATIVE_COMMON \
	IMULQ        $SIZE, CX; \
	XORQ         DX, DX; \
	VPCMPEQD     Y2, Y2, Y2; \
	VPSLLT       $(8*SIZE-1), Y2, Y2; \
	VBROADCASTST FIELD(4), Y4; \
	VBROADCASTST FIELD(12), Y1; \
	MOVL         FIELD(16), BX

// Y11 = ((Y11 + l1·sign(X)) + l2·X)·share. The sign of what is neither above nor
// below 0 is itself. Uses Y13, Y14.
#define REGULARISE(X) \
	VXORPS       Y13, Y13, Y13; \
	VCMPPT       $12, Y13, X, Y14; \
	VANDPS       X, Y2, Y13; \
	VORPS        Y1, Y13, Y13; \
	VBLENDVPT    Y14, Y13, X, Y13; \
	VBROADCASTST FIELD(0), Y14; \
	VMULPT       Y13, Y14, Y13; \
	VADDPT       Y13, Y11, Y11; \
	VBROADCASTST FIELD(1), Y14; \
	VMULPT       X, Y14, Y13; \
	VADDPT       Y13, Y11, Y11; \
	VBROADCASTST FIELD(2), Y14; \
	VMULPT       Y14, Y11, Y11

// Y11 within ±clip; what is no number stays. Uses Y14.
#define CLAMP \
	VBROADCASTST FIELD(3), Y14; \
	VMINPT       Y11, Y14, Y11; \
	VXORPS       Y2, Y14, Y14; \
	VMAXPT       Y11, Y14, Y11

// func(w, grad []T, c *nativeCoef[T])
TEXT NATIVE_SGD(SB), NOSPLIT, $0
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ w_len+8(FP), CX
	MOVQ c+48(FP), AX
	NATIVE_COMMON

loop:
	AHEAD(DI)
	AHEAD(SI)
	VMOVUPS (SI)(DX*1), Y11
	VMOVUPS (DI)(DX*1), Y12
	TESTL   BX, BX
	JZ      bare
	REGULARISE(Y12)
	CLAMP

bare:
	VMULPT  Y4, Y11, Y11
	VADDPT  Y11, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, v []T, c *nativeCoef[T])
TEXT NATIVE_MOMENTUM(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ v_base+48(FP), R8
	MOVQ w_len+8(FP), CX
	MOVQ c+72(FP), AX
	NATIVE_COMMON
	LIMITS(13)
	VBROADCASTST FIELD(5), Y5 // beta1

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R8)
	VMOVUPS (SI)(DX*1), Y11
	VMOVUPS (R8)(DX*1), Y15
	TESTL   BX, BX
	JZ      bare
	REGULARISE(Y15)
	CLAMP

bare:
	VMULPT  Y4, Y11, Y11
	VMULPT  Y5, Y15, Y15
	VADDPT  Y11, Y15, Y15
	ALIVE(Y15, Y14)
	VMOVUPS Y15, (R8)(DX*1)
	VADDPT  (DI)(DX*1), Y15, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, v []T, c *nativeCoef[T])
TEXT NATIVE_RMSPROP(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ v_base+48(FP), R9
	MOVQ w_len+8(FP), CX
	MOVQ c+72(FP), AX
	NATIVE_COMMON
	LIMITS(13)
	VBROADCASTST FIELD(7), Y7  // beta2
	VBROADCASTST FIELD(8), Y8  // new2
	VBROADCASTST FIELD(11), Y10 // eps
	VXORPS       Y3, Y3, Y3  // what decays

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R9)
	VMOVUPS      (SI)(DX*1), Y11
	VMOVUPS      (DI)(DX*1), Y12
	ROOTED(Y11, Y13)
	VMULPT       Y13, Y13, Y13
	VMULPT       Y8, Y13, Y13
	VMULPT       (R9)(DX*1), Y7, Y15
	VADDPT       Y13, Y15, Y15
	ALIVE_SQUARE(Y15, Y14)
	VMOVUPS      Y15, (R9)(DX*1)
	TESTL        BX, BX
	JZ           bare
	CLAMP
	VBROADCASTST FIELD(1), Y14
	VMULPT       Y12, Y14, Y3

bare:
	VADDPT  Y10, Y15, Y15
	VSQRTPT Y15, Y15
	VDIVPT  Y15, Y1, Y15
	VMULPT  Y4, Y11, Y11
	VMULPT  Y11, Y15, Y15
	VSUBPT  Y3, Y15, Y15
	VADDPT  Y15, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func(w, grad, m, v []T, c *nativeCoef[T])
TEXT NATIVE_ADAM(SB), NOSPLIT, $128
	MOVQ w_base+0(FP), DI
	MOVQ grad_base+24(FP), SI
	MOVQ m_base+48(FP), R8
	MOVQ v_base+72(FP), R9
	MOVQ w_len+8(FP), CX
	MOVQ c+96(FP), AX
	NATIVE_COMMON
	LIMITS(13)
	VBROADCASTST FIELD(5), Y5  // beta1
	VBROADCASTST FIELD(6), Y6  // new1
	VBROADCASTST FIELD(7), Y7  // beta2
	VBROADCASTST FIELD(8), Y8  // new2
	VBROADCASTST FIELD(9), Y3  // fix1
	VBROADCASTST FIELD(10), Y9  // fix2
	VBROADCASTST FIELD(11), Y10 // eps

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R8)
	AHEAD(R9)
	VMOVUPS (SI)(DX*1), Y11
	VMOVUPS (DI)(DX*1), Y12
	TESTL   BX, BX
	JZ      bare
	REGULARISE(Y12)
	CLAMP

bare:
	ROOTED(Y11, Y14)
	VMULPT  Y14, Y14, Y14
	VMULPT  Y8, Y14, Y14
	VMULPT  (R9)(DX*1), Y7, Y15
	VADDPT  Y14, Y15, Y15
	ALIVE_SQUARE(Y15, Y14)
	VMOVUPS Y15, (R9)(DX*1)
	VMULPT  Y9, Y15, Y15
	VSQRTPT Y15, Y15
	VADDPT  Y10, Y15, Y15
	VMULPT  Y6, Y11, Y11
	VMULPT  (R8)(DX*1), Y5, Y13
	VADDPT  Y11, Y13, Y13
	ALIVE(Y13, Y14)
	VMOVUPS Y13, (R8)(DX*1)
	VMULPT  Y3, Y13, Y13
	VMULPT  Y4, Y13, Y13
	VDIVPT  Y15, Y13, Y13
	VADDPT  Y13, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET
