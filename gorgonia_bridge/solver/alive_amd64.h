// Flushes a tiny X to 0, as flushTiny in kernel.go does. Uses T.
#define ALIVE(X, T) \
	VANDPS LIMITS+0(SB), X, T; \
	VCMPPT $5, LIMITS+32(SB), T, T; \
	VANDPS T, X, X

// ALIVE for X that is not below 0.
#define ALIVE_SQUARE(X, T) \
	VCMPPT $5, LIMITS+32(SB), X, T; \
	VANDPS T, X, X

// T = X, or 0 if X² is tiny, as flushTinyRoot does.
#define ROOTED(X, T) \
	VANDPS LIMITS+0(SB), X, T; \
	VCMPPT $5, LIMITS+64(SB), T, T; \
	VANDPS X, T, T
