//go:build !noasm

// The loops of the included files, for float64. A final T in an instruction stands for the type.

#define SIZE 8
#define FIELD(I) (I*SIZE)(AX)
#define NO_SIGN ·noSign64

#define VADDPT VADDPD
#define VBLENDVPT VBLENDVPD
#define VBROADCASTST VBROADCASTSD
#define VCMPPT VCMPPD
#define VDIVPT VDIVPD
#define VMAXPT VMAXPD
#define VMINPT VMINPD
#define VMULPT VMULPD
#define VSQRTPT VSQRTPD
#define VSUBPT VSUBPD
#define VPSLLT VPSLLQ
#define LOAD_DOUBLES VMOVUPD

// MOST = max(X, MOST), as integers. May use T.
#define KEEP_LARGER(X, MOST, T) VPCMPGTQ MOST, X, T; VBLENDVPD T, X, MOST, MOST

#define SGD ·sgdF64
#define MOMENTUM ·momentumF64
#define NESTEROV ·nesterovF64
#define RMSPROP ·rmspropF64
#define ADAM ·adamF64
#define LAMB ·lambF64
#define NATIVE_SGD ·nativeSGDF64
#define NATIVE_MOMENTUM ·nativeMomentumF64
#define NATIVE_RMSPROP ·nativeRMSPropF64
#define NATIVE_ADAM ·nativeAdamF64
#define SQUARES ·squaresF64
#define PEAKS ·peaksF64

#include "textflag.h"
#include "ahead_amd64.h"
#include "alive_amd64.h"
#include "kernel_amd64.h"
#include "native_amd64.h"
