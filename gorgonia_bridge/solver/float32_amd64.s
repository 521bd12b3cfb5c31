//go:build !noasm

// The loops of the included files, for float32. A final T in an instruction stands for the type.

#define SIZE 4
#define FIELD(I) (I*SIZE)(AX)
#define NO_SIGN ·noSign32

#define VADDPT VADDPS
#define VBLENDVPT VBLENDVPS
#define VBROADCASTST VBROADCASTSS
#define VCMPPT VCMPPS
#define VDIVPT VDIVPS
#define VMAXPT VMAXPS
#define VMINPT VMINPS
#define VMULPT VMULPS
#define VSQRTPT VSQRTPS
#define VSUBPT VSUBPS
#define VPSLLT VPSLLD
#define LOAD_DOUBLES VCVTPS2PD

// MOST = max(X, MOST), as integers. May use T.
#define KEEP_LARGER(X, MOST, T) VPMAXSD X, MOST, MOST

#define SGD ·sgdF32
#define MOMENTUM ·momentumF32
#define NESTEROV ·nesterovF32
#define RMSPROP ·rmspropF32
#define ADAM ·adamF32
#define LAMB ·lambF32
#define NATIVE_SGD ·nativeSGDF32
#define NATIVE_MOMENTUM ·nativeMomentumF32
#define NATIVE_RMSPROP ·nativeRMSPropF32
#define NATIVE_ADAM ·nativeAdamF32
#define SQUARES ·squaresF32
#define PEAKS ·peaksF32

#include "textflag.h"
#include "ahead_amd64.h"
#include "alive_amd64.h"
#include "kernel_amd64.h"
#include "native_amd64.h"
