//go:build !noasm

#include "textflag.h"

// func setLines(page *[pageBytes]byte) (lines uint64)
TEXT ·setLines(SB), NOSPLIT, $0-16
	MOVQ page+0(FP), SI
	MOVQ $64, CX
	XORQ DX, DX
	PXOR X4, X4
again:
	PREFETCHT0 4096(SI) // the processor's own prefetcher stops at the end of a page
	MOVOU    (SI), X0
	MOVOU    16(SI), X1
	MOVOU    32(SI), X2
	MOVOU    48(SI), X3
	POR      X1, X0
	POR      X3, X2
	POR      X2, X0
	PCMPEQB  X4, X0
	PMOVMSKB X0, AX
	CMPL     AX, $0xFFFF // sets the carry unless all bytes are zero
	RCRQ     $1, DX
	ADDQ     $64, SI
	DECQ     CX
	JNZ      again
	MOVQ DX, lines+8(FP)
	RET
