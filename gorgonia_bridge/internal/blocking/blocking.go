// Package blocking has the sizes by which package compiler cuts chains of ops into blocks. They are a variable so that tests can
// cut small tensors into many blocks. They decide the order in which the columns of a matrix are summed.
package blocking

// Sizes are in bytes of the largest tensor of a chain.
type Sizes struct {
	// Smallest is the size of the smallest tensor that begins a chain.
	Smallest int

	// Block is what one op computes before the next one has its turn.
	Block int

	// LargestPart bounds a part that cannot be cut: an op does not join a chain if the parts would grow beyond it.
	LargestPart int

	// Task is the least that a thread takes at a time.
	Task int

	// A machine whose results exceed LargePass may store them past the cache, except those that it reads again before it
	// has written another Soon bytes.
	LargePass, Soon int
}

// Current is read when a program is compiled.
var Current = Sizes{Smallest: 32 << 10, Block: 32 << 10, LargestPart: 64 << 10, Task: 64 << 10, LargePass: 16 << 20, Soon: 1 << 20}

// Use replaces the sizes until the returned function is called.
func Use(sizes Sizes) (restore func()) {
	before := Current
	Current = sizes
	return func() { Current = before }
}
