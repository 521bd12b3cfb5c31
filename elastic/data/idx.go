package data

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"strconv"
)

// An idx is a file in the format of MNIST, of which [IDX] opens two: samples and labels. It is big-endian:
//
//	+---+---+------+------+-------+-----+--------+
//	| 0 | 0 | type | dims | count | ... | values |
//	+---+---+------+------+-------+-----+--------+
//	  1   1   1      1      4       4 for each other dimension
type idx struct {
	*file
	as    encoding
	table [256]float32 // lookup table for one-byte types
	shape []int        // of a sample
	begin int64        // offset of the values
	count int

	pixels bool // the values are unsigned bytes
}

// An encoding is the size of a value in bytes, and the function that decodes it.
type encoding struct {
	size  int
	value func(b []byte) float32
}

// encodings maps IDX type codes to encodings. Unsigned bytes are pixels, and are scaled to 0 … 1.
var encodings = map[byte]encoding{
	0x08: {1, func(b []byte) float32 { return float32(b[0]) / 255 }},
	0x09: {1, func(b []byte) float32 { return float32(int8(b[0])) }},
	0x0b: {2, func(b []byte) float32 { return float32(int16(binary.BigEndian.Uint16(b))) }},
	0x0c: {4, func(b []byte) float32 { return float32(int32(binary.BigEndian.Uint32(b))) }},
	0x0d: {4, func(b []byte) float32 { return math.Float32frombits(binary.BigEndian.Uint32(b)) }},
	0x0e: {8, func(b []byte) float32 { return float32(math.Float64frombits(binary.BigEndian.Uint64(b))) }},
}

func readIDX(name string) (*idx, error) {
	f, err := openFile(name)
	if err != nil {
		return nil, err
	}
	x := &idx{file: f}
	if err := x.header(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return x, nil
}

// header parses the header, and checks it against the size of the file.
func (x *idx) header() error {
	head := x.bytes(0, 4+4*255)
	if len(head) < 8 || head[0] != 0 || head[1] != 0 || encodings[head[2]].size == 0 || head[3] == 0 {
		return fmt.Errorf("this is not an IDX file, the format of MNIST: it begins with %q; data.Open reads CSV, JSON and directories of images", head[:min(len(head), 16)])
	}
	x.as, x.begin = encodings[head[2]], 4+4*int64(head[3])
	x.pixels = head[2] == 0x08
	if x.as.size == 1 {
		for v := range x.table {
			x.table[v] = x.as.value([]byte{byte(v)})
		}
	}
	if int64(len(head)) < x.begin {
		return errors.New("the file ends within its header")
	}
	want, size := int64(x.as.size), binary.BigEndian.Uint32(head[4:])
	if size > math.MaxInt32 {
		return fmt.Errorf("its header declares %d samples, expected at most %d", size, math.MaxInt32)
	}
	x.count = int(size)
	for at := int64(8); at < x.begin; at += 4 {
		d := int64(binary.BigEndian.Uint32(head[at:]))
		if want *= d; d > maxNumbers || want > 8*maxNumbers {
			return fmt.Errorf("its header declares that a sample has more than %d values", maxNumbers)
		}
		x.shape = append(x.shape, int(d))
	}
	if want *= int64(x.count); x.size-x.begin != want {
		return fmt.Errorf("%d bytes follow the header, which declares %d: the file is cut off, or still being written", x.size-x.begin, want)
	}
	return nil
}

func (x *idx) read(sample int, to []float32) error {
	b := make([]byte, len(to)*x.as.size)
	if err := x.readUnchanged(b, x.begin+int64(sample)*int64(len(b))); err != nil {
		return err
	}
	if x.as.size == 1 { // pixels: a table is several times as fast as a call
		for i, v := range b {
			to[i] = x.table[v]
		}
		return nil
	}
	for i := range to {
		to[i] = x.as.value(b[i*x.as.size:])
	}
	return nil
}

// An idxPair is the source for IDX: the file of the samples, and their labels in memory.
type idxPair struct {
	samples *idx
	labels  []float32
	classes bool
}

func openIDX(samples, labels string, o Options) (source, schema, error) {
	x, err := readIDX(samples)
	if err != nil {
		return nil, schema{}, err
	}
	f := schema{count: x.count, shape: x.shape}
	if len(f.shape) == 2 { // one channel
		f.shape = []int{1, f.shape[0], f.shape[1]}
	}
	if len(f.shape) == 0 {
		f.shape = []int{1}
	}
	p := &idxPair{samples: x, classes: !o.Numbers}
	if labels == "" {
		if o.Like != nil {
			f.classes, f.outputs = o.Like.classes, o.Like.outputs
		}
		return p, f, nil
	}
	if err := p.readLabels(labels); err != nil {
		return nil, f, errors.Join(err, x.Close())
	}
	f.outputs = 1
	if p.classes {
		f.classes, err = p.classNames(o.Like)
		f.outputs = len(f.classes)
	}
	if err != nil {
		return nil, f, errors.Join(fmt.Errorf("%s: %w", labels, err), x.Close())
	}
	return p, f, nil
}

// IDXBytes reads the same files as [IDX], but loads all samples at once as unscaled bytes, for programs
// that keep the pixels in memory. shape is the shape of one sample. y is nil if there are no labels.
func IDXBytes(samples, labels string) (shape []int, x []byte, y []float32, err error) {
	src, f, err := openIDX(samples, labels, Options{Numbers: true})
	if err != nil {
		return nil, nil, nil, err
	}
	defer src.Close()
	p := src.(*idxPair)
	if kind := p.samples.bytes(0, 3)[2]; kind != 0x08 {
		return nil, nil, nil, fmt.Errorf("%s: its values are of type %#02x, expected bytes (0x08)", samples, kind)
	}
	x = make([]byte, p.samples.size-p.samples.begin)
	return f.shape, x, p.labels, p.samples.readUnchanged(x, p.samples.begin)
}

func (p *idxPair) readLabels(name string) error {
	y, err := readIDX(name)
	if err != nil {
		return err
	}
	defer y.Close()
	if len(y.shape) != 0 || y.count != p.samples.count {
		return fmt.Errorf("%s has %d labels of the shape %v, but %s has %d samples: expected one number for each sample", name, y.count, y.shape, p.samples.name, p.samples.count)
	}
	for v := range y.table { // labels are not scaled like pixels
		y.table[v] = float32(v)
	}
	p.labels = make([]float32, y.count)
	return y.read(0, p.labels)
}

// classNames names the classes by their numbers, from 0 to the greatest label.
func (p *idxPair) classNames(like *Set) ([]string, error) {
	most := float32(0)
	for i, l := range p.labels {
		if l < 0 || l >= maxClasses || l != float32(int(l)) {
			return nil, fmt.Errorf("label %d is %v, expected a class from 0 to %d: for regression, set Options.Numbers", i, l, maxClasses-1)
		}
		most = max(most, l)
	}
	if like != nil {
		if int(most) >= len(like.classes) {
			return nil, fmt.Errorf("it has class %v, but %s has only %d classes", most, like.name, len(like.classes))
		}
		return like.classes, nil
	}
	names := make([]string, int(most)+1)
	for i := range names {
		names[i] = strconv.Itoa(i)
	}
	return names, nil
}

func (p *idxPair) read(sample int, x, y []float32) error {
	if err := p.samples.read(sample, x); err != nil || p.labels == nil {
		return err
	}
	if p.classes {
		y[int(p.labels[sample])] = 1
	} else {
		y[0] = p.labels[sample]
	}
	return nil
}

func (p *idxPair) sign(w io.Writer, sample int) error {
	x := make([]float32, schema{shape: p.samples.shape}.width())
	if err := p.samples.read(sample, x); err != nil || p.labels == nil {
		return errors.Join(err, writeValues(w, x, nil))
	}
	return writeValues(w, x, p.labels[sample:sample+1])
}

func (p *idxPair) digest(int) (*Digest, error) {
	x := p.samples
	size := x.as.size * schema{shape: x.shape}.width()
	d, some := NewDigest(x.name, "sample"), max(digestBytes/max(size, 1), 1)
	b := make([]byte, min(some, x.count)*size)
	for from := 0; from < x.count; from += some {
		b = b[:min(some, x.count-from)*size]
		if err := x.readUnchanged(b, x.begin+int64(from)*int64(size)); err != nil {
			return nil, err
		}
		for i := range min(some, x.count-from) {
			hash := crc32.Checksum(b[i*size:][:size], castagnoli)
			if p.labels != nil {
				hash = crc32.Update(hash, castagnoli, binary.LittleEndian.AppendUint32(nil, math.Float32bits(p.labels[from+i])))
			}
			d.add(hash)
		}
	}
	return d, nil
}

const digestBytes = 1 << 20 // read at a time, for a digest

func (p *idxPair) Close() error { return p.samples.Close() }
