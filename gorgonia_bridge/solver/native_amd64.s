//go:build !noasm

#include "textflag.h"
#include "ahead_amd64.h"
#include "alive_amd64.h"

// Each function does n elements, a multiple of 8, as the function of
// the same name in native.go does: the same operations in the same order, none of them fused. In the loops DX
// counts bytes up to CX, Y11 is the gradient and Y12 the weight. The offsets are
// those of nativeCoef[float32].

// Y1 ones, Y2 the bit of the sign, Y4 rate, BX regular.
#define COMMON \
	SHLQ         $2, CX; \
	XORQ         DX, DX; \
	VPCMPEQD     Y2, Y2, Y2; \
	VPSLLD       $31, Y2, Y2; \
	VBROADCASTSS 16(AX), Y4; \
	VBROADCASTSS 48(AX), Y1; \
	MOVL         52(AX), BX

// Y11 = ((Y11 + l1·sign(X)) + l2·X)·share. The sign of what is neither above nor
// below 0 is itself. Uses Y13, Y14.
#define REGULARISE(X) \
	VXORPS       Y13, Y13, Y13; \
	VCMPPS       $12, Y13, X, Y14; \
	VANDPS       X, Y2, Y13; \
	VORPS        Y1, Y13, Y13; \
	VBLENDVPS    Y14, Y13, X, Y13; \
	VBROADCASTSS 0(AX), Y14; \
	VMULPS       Y13, Y14, Y13; \
	VADDPS       Y13, Y11, Y11; \
	VBROADCASTSS 4(AX), Y14; \
	VMULPS       X, Y14, Y13; \
	VADDPS       Y13, Y11, Y11; \
	VBROADCASTSS 8(AX), Y14; \
	VMULPS       Y14, Y11, Y11

// Y11 within ±clip; what is no number stays. Uses Y14.
#define CLAMP \
	VBROADCASTSS 12(AX), Y14; \
	VMINPS       Y11, Y14, Y11; \
	VXORPS       Y2, Y14, Y14; \
	VMAXPS       Y11, Y14, Y11

// func nativeSGDAVX2(w, grad *float32, n int, c *nativeCoef[float32])
TEXT ·nativeSGDAVX2(SB), NOSPLIT, $0-32
	MOVQ w+0(FP), DI
	MOVQ grad+8(FP), SI
	MOVQ n+16(FP), CX
	MOVQ c+24(FP), AX
	COMMON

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
	VMULPS  Y4, Y11, Y11
	VADDPS  Y11, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func nativeMomentumAVX2(w, grad, v *float32, n int, c *nativeCoef[float32])
TEXT ·nativeMomentumAVX2(SB), NOSPLIT, $0-40
	MOVQ         w+0(FP), DI
	MOVQ         grad+8(FP), SI
	MOVQ         v+16(FP), R8
	MOVQ         n+24(FP), CX
	MOVQ         c+32(FP), AX
	COMMON
	VBROADCASTSS 20(AX), Y5 // beta1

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
	VMULPS  Y4, Y11, Y11
	VMULPS  Y5, Y15, Y15
	VADDPS  Y11, Y15, Y15
	ALIVE(Y15, Y14)
	VMOVUPS Y15, (R8)(DX*1)
	VADDPS  (DI)(DX*1), Y15, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func nativeRMSPropAVX2(w, grad, v *float32, n int, c *nativeCoef[float32])
TEXT ·nativeRMSPropAVX2(SB), NOSPLIT, $0-40
	MOVQ         w+0(FP), DI
	MOVQ         grad+8(FP), SI
	MOVQ         v+16(FP), R9
	MOVQ         n+24(FP), CX
	MOVQ         c+32(FP), AX
	COMMON
	VBROADCASTSS 28(AX), Y7  // beta2
	VBROADCASTSS 32(AX), Y8  // new2
	VBROADCASTSS 44(AX), Y10 // eps
	VXORPS       Y3, Y3, Y3  // what decays

loop:
	AHEAD(DI)
	AHEAD(SI)
	AHEAD(R9)
	VMOVUPS      (SI)(DX*1), Y11
	VMOVUPS      (DI)(DX*1), Y12
	ROOTED(Y11, Y13)
	VMULPS       Y13, Y13, Y13
	VMULPS       Y8, Y13, Y13
	VMULPS       (R9)(DX*1), Y7, Y15
	VADDPS       Y13, Y15, Y15
	ALIVE_SQUARE(Y15, Y14)
	VMOVUPS      Y15, (R9)(DX*1)
	TESTL        BX, BX
	JZ           bare
	CLAMP
	VBROADCASTSS 4(AX), Y14
	VMULPS       Y12, Y14, Y3

bare:
	VADDPS  Y10, Y15, Y15
	VSQRTPS Y15, Y15
	VDIVPS  Y15, Y1, Y15
	VMULPS  Y4, Y11, Y11
	VMULPS  Y11, Y15, Y15
	VSUBPS  Y3, Y15, Y15
	VADDPS  Y15, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET

// func nativeAdamAVX2(w, grad, m, v *float32, n int, c *nativeCoef[float32])
TEXT ·nativeAdamAVX2(SB), NOSPLIT, $0-48
	MOVQ         w+0(FP), DI
	MOVQ         grad+8(FP), SI
	MOVQ         m+16(FP), R8
	MOVQ         v+24(FP), R9
	MOVQ         n+32(FP), CX
	MOVQ         c+40(FP), AX
	COMMON
	VBROADCASTSS 20(AX), Y5  // beta1
	VBROADCASTSS 24(AX), Y6  // new1
	VBROADCASTSS 28(AX), Y7  // beta2
	VBROADCASTSS 32(AX), Y8  // new2
	VBROADCASTSS 36(AX), Y3  // fix1
	VBROADCASTSS 40(AX), Y9  // fix2
	VBROADCASTSS 44(AX), Y10 // eps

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
	VMULPS  Y14, Y14, Y14
	VMULPS  Y8, Y14, Y14
	VMULPS  (R9)(DX*1), Y7, Y15
	VADDPS  Y14, Y15, Y15
	ALIVE_SQUARE(Y15, Y14)
	VMOVUPS Y15, (R9)(DX*1)
	VMULPS  Y9, Y15, Y15
	VSQRTPS Y15, Y15
	VADDPS  Y10, Y15, Y15
	VMULPS  Y6, Y11, Y11
	VMULPS  (R8)(DX*1), Y5, Y13
	VADDPS  Y11, Y13, Y13
	ALIVE(Y13, Y14)
	VMOVUPS Y13, (R8)(DX*1)
	VMULPS  Y3, Y13, Y13
	VMULPS  Y4, Y13, Y13
	VDIVPS  Y15, Y13, Y13
	VADDPS  Y13, Y12, Y12
	VMOVUPS Y12, (DI)(DX*1)
	ADDQ    $32, DX
	CMPQ    DX, CX
	JB      loop
	VZEROUPPER
	RET
