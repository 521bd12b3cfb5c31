// Points R11 at a vector of each of the three limits that begin at FIELD(FIRST). No registers are left for them, so they
// take an aligned part of a frame of 128 bytes. Uses Y13.
#define LIMITS(FIRST) \
	LEAQ         31(SP), R11; \
	ANDQ         $-32, R11; \
	VBROADCASTST FIELD(FIRST), Y13; \
	VMOVUPS      Y13, (R11); \
	VBROADCASTST FIELD((FIRST+1)), Y13; \
	VMOVUPS      Y13, 32(R11); \
	VBROADCASTST FIELD((FIRST+2)), Y13; \
	VMOVUPS      Y13, 64(R11)

// Flushes a tiny X to 0, as flushTiny in tiny.go does. Uses T.
#define ALIVE(X, T) \
	VANDPS NO_SIGN(SB), X, T; \
	VCMPPT $5, (R11), T, T; \
	VANDPS T, X, X

// ALIVE for X that is not below 0.
#define ALIVE_SQUARE(X, T) \
	VCMPPT $5, 32(R11), X, T; \
	VANDPS T, X, X

// T = X, or 0 if X² is tiny.
#define ROOTED(X, T) \
	VANDPS NO_SIGN(SB), X, T; \
	VCMPPT $5, 64(R11), T, T; \
	VANDPS X, T, T
