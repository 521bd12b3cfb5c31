package checkpoint

import (
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
)

// A Copy is a checkpoint in memory.
type Copy struct {
	header Header
	pieces [][]byte
	spare  [][]byte // buffers to reuse
}

const pieceBytes = 1 << 20

// Write implements [io.Writer]: it adds to the state.
func (c *Copy) Write(b []byte) (int, error) {
	n := len(b)
	for len(b) > 0 {
		last := len(c.pieces) - 1
		if last < 0 || len(c.pieces[last]) == pieceBytes {
			c.pieces = append(c.pieces, c.memory())
			last++
		}
		k := min(len(b), pieceBytes-len(c.pieces[last]))
		c.pieces[last] = append(c.pieces[last], b[:k]...)
		b = b[k:]
	}
	c.header.Bytes += int64(n)
	return n, nil
}

func (c *Copy) memory() []byte {
	if n := len(c.spare); n > 0 {
		b := c.spare[n-1]
		c.spare = c.spare[:n-1]
		return b[:0]
	}
	return make([]byte, 0, pieceBytes)
}

// Save writes the checkpoint into dir atomically and durably. It changes no other file.
func (c *Copy) Save(dir string) (path string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	f, err := os.CreateTemp(dir, "."+c.header.name()+".*.tmp")
	if err != nil {
		return "", err
	}
	defer f.Close()     // Sync has reported what Close could
	_, _ = lockAlone(f) // see removeAbandoned

	path = filepath.Join(dir, c.header.name())
	err = c.writeTo(f)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		os.Remove(f.Name())
		return "", err
	}

	d, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	return path, errors.Join(d.Sync(), d.Close())
}

func (c *Copy) writeTo(w io.Writer) error {
	sum := sha256.New()
	both := io.MultiWriter(w, sum)
	for _, b := range append([][]byte{c.header.encode()}, c.pieces...) {
		if _, err := both.Write(b); err != nil {
			return err
		}
	}
	_, err := w.Write(sum.Sum(nil))
	return err
}
