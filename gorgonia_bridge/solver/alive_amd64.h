// Flushes a tiny X to 0, as flushTiny in kernel.go does. Uses T.
#define ALIVE(X, T) \
	VANDPS ·unsigned(SB), X, T; \
	VCMPPS $5, ·leasts(SB), T, T; \
	VANDPS T, X, X

// ALIVE for X that is not below 0.
#define ALIVE_SQUARE(X, T) \
	VCMPPS $5, ·leasts(SB), X, T; \
	VANDPS T, X, X

// T = X, or 0 if X² is tiny, as flushTinyRoot does.
#define ROOTED(X, T) \
	VANDPS ·unsigned(SB), X, T; \
	VCMPPS $5, ·leastRoots(SB), T, T; \
	VANDPS X, T, T
