package saved

import (
	"io"
	"slices"
)

// pieces is like Decoder.Pieces, but leaves the bytes in the file.
func (r reader) pieces() *io.SectionReader {
	joined := joinedPieces{file: r.saved}
	var size int64
	for {
		length := int64(r.Uint(4))
		start := r.position()
		if length > r.saved.Size()-start {
			r.Fail("it ends within a piece of %d bytes", length)
		}
		if length == 0 || r.Err() != nil {
			return io.NewSectionReader(joined, 0, size)
		}

		joined.shifts = append(joined.shifts, start-size)
		size += length
		joined.ends = append(joined.ends, size)
		_, _ = r.saved.Seek(length, io.SeekCurrent) // see position
	}
}

// joinedPieces reads parts of a file as if they followed each other.
type joinedPieces struct {
	file io.ReaderAt
	// ends has the offset after each piece, and shifts how much later the piece is in the file.
	ends, shifts []int64
}

func (j joinedPieces) ReadAt(b []byte, offset int64) (total int, err error) {
	piece, _ := slices.BinarySearch(j.ends, offset+1)
	for ; total < len(b); piece++ {
		if piece == len(j.ends) {
			return total, io.EOF
		}

		length := min(int64(len(b)-total), j.ends[piece]-offset)
		n, err := j.file.ReadAt(b[total:][:length], offset+j.shifts[piece])
		total += n
		offset += int64(n)
		if int64(n) < length {
			return total, err
		}
	}
	return total, nil
}
