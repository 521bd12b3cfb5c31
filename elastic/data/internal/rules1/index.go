package rules1

import (
	"fmt"
	"math"
)

// An index knows where each record of a file begins, in little more than 4 bytes for each:
// as many as from the first of its block.
type index struct {
	blocks []int64
	inside []uint32
	end    int64
}

const (
	blockRecords = 256
	mostRecord   = 8 << 20 // bytes; a block of such has less than 4 GB
)

// add appends a record that begins at a place.
func (x *index) add(at int64) error {
	if len(x.inside)%blockRecords == 0 {
		x.blocks = append(x.blocks, at)
	}
	d := at - x.blocks[len(x.blocks)-1]
	if d > math.MaxUint32 {
		return fmt.Errorf("%d records take more than 4 GB", blockRecords)
	}
	x.inside = append(x.inside, uint32(d))
	return nil
}

func (x *index) len() int { return len(x.inside) }

// at returns where a record begins, and where the next one does.
func (x *index) at(i int) (from, to int64) {
	if i == len(x.inside) {
		return x.end, x.end
	}
	from = x.blocks[i/blockRecords] + int64(x.inside[i])
	if to = x.end; i+1 < len(x.inside) {
		to = x.blocks[(i+1)/blockRecords] + int64(x.inside[i+1])
	}
	return from, to
}
