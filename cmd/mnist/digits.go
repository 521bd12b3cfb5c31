package main

import (
	"fmt"

	"github.com/ringrun/ringrun/cmd/internal/handwriting"
	"github.com/ringrun/ringrun/elastic/data"
)

// generated returns n synthetic digits, numbered from first: the data set used without -data. Each is
// rendered on first use.
func generated(seed uint64, first, n int) *samples {
	s := &samples{pixels: make([]byte, n*imageBytes), labels: make([]byte, n), digest: data.NewDigest("", "")}
	s.digest.Note(fmt.Sprint("digits drawn with -seed ", seed))
	drawn := make([]bool, n)
	s.draw = func(i int) {
		if drawn[i] {
			return
		}
		drawn[i] = true
		s.labels[i] = byte(handwriting.Draw(s.pixels[i*imageBytes:][:imageBytes], seed, first+i))
	}
	return s
}
