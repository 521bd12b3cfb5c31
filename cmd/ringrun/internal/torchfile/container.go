package torchfile

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"strings"
	"sync"
)

// A container is the unpickled content of a file.
type container struct {
	root      any
	constants any // of a TorchScript archive, or nil

	// These totals of all pickles limit the work of naming their content.
	instructions, pickleBytes int64
}

// A record is a range of stored bytes.
type record struct {
	data   *io.SectionReader
	verify func() error // compares the checksum
	window *window
}

func newRecord(data *io.SectionReader, verify func() error) record {
	return record{data, verify, &window{data: data}}
}

func noChecksum() error { return nil }

// A storage holds the elements of one or more tensors.
type storage struct {
	record
	dtype dtype
}

const (
	zipMagic    = "PK\x03\x04"
	legacyMagic = "\x8a\x0a\x6c\xfc\x9c\x46\xf9\x20\x6a\xa8\x50\x19." // a pickled number
)

var (
	errCutOff    = errors.New("the file has been cut off or is damaged")
	errBigEndian = errors.New("the file is big-endian: load and save it on a little-endian machine")

	// torch.distributed.checkpoint, for one, saves many times into one file. Reading one part would hide the others.
	errConcatenated = fmt.Errorf("%w: it begins like one, but contains more", ErrFormat)
)

func readContainer(file *io.SectionReader) (*container, error) {
	head := make([]byte, 512)
	if _, err := file.ReadAt(head, 0); err != nil && err != io.EOF {
		return nil, err
	}

	c := new(container)
	switch {
	case isArchive(head):
		return c, c.readArchive(file)
	case head[0] == opProto && bytes.Contains(head[:24], []byte(legacyMagic)):
		return c, c.readLegacy(file)
	}
	return nil, ErrFormat
}

// isArchive recognises torch's zip writer by the extra field "FB", with which it aligns each record.
func isArchive(head []byte) bool {
	const nameLengthAt, nameAt, zip64Field = 26, 30, "\x01\x00"
	if !bytes.HasPrefix(head, []byte(zipMagic)) {
		return false
	}

	nameLength := int(binary.LittleEndian.Uint16(head[nameLengthAt:]))
	extra := head[min(nameAt+nameLength, len(head)):]
	if len(extra) >= 4 && bytes.HasPrefix(extra, []byte(zip64Field)) {
		extra = extra[min(4+int(extra[2]), len(extra)):]
	}
	return bytes.HasPrefix(extra, []byte("FB"))
}

// readArchive reads a zip file with one folder, which holds data.pkl, and data/KEY for each storage.
func (c *container) readArchive(file *io.SectionReader) error {
	records, err := listRecords(file)
	if err != nil {
		return err
	}
	if records["data.pkl"] == nil { // as with torch.export and torch.package
		return fmt.Errorf("%w: the archive has no data.pkl", ErrFormat)
	}
	if order := records["byteorder"]; order != nil && order.data.Size() == int64(len("big")) {
		return errBigEndian
	}

	c.root, err = c.loadRecord(records, "data")
	if err == nil && records["constants.pkl"] != nil {
		c.constants, err = c.loadRecord(records, "constants")
	}
	return err
}

// listRecords returns the uncompressed records of an archive. torch compresses only source code.
func listRecords(file *io.SectionReader) (map[string]*record, error) {
	archive, err := zip.NewReader(file, file.Size())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errCutOff, err)
	}
	if !isOneArchive(file) {
		return nil, errConcatenated
	}

	records := map[string]*record{}
	for _, entry := range archive.File {
		if entry.Method != zip.Store {
			continue
		}
		start, err := entry.DataOffset()
		if err != nil || start > file.Size() || entry.UncompressedSize64 > uint64(file.Size()-start) {
			return nil, fmt.Errorf("record %q: %w", entry.Name, errCutOff)
		}

		_, name, _ := strings.Cut(entry.Name, "/")
		data := io.NewSectionReader(file, start, int64(entry.UncompressedSize64))
		records[name] = new(newRecord(data, sync.OnceValue(func() error { return verifyChecksum(entry, data) })))
	}
	return records, nil
}

// isOneArchive reports whether the last zip directory of the file counts its offsets from the start of the file.
func isOneArchive(file *io.SectionReader) bool {
	const endBytes, zip64EndBytes = 22, 76
	end := make([]byte, endBytes)
	if _, err := file.ReadAt(end, file.Size()-endBytes); err != nil {
		return false
	}

	length, offset := binary.LittleEndian.Uint32(end[12:]), binary.LittleEndian.Uint32(end[16:])
	if offset == math.MaxUint32 { // beyond 4 GB, the 12 bytes before the end begin with the offset of the zip64 end
		_, err := file.ReadAt(end, file.Size()-endBytes-12)
		return err == nil && int64(binary.LittleEndian.Uint64(end)) == file.Size()-endBytes-zip64EndBytes
	}
	gap := file.Size() - endBytes - int64(offset) - int64(length)
	return gap == 0 || gap == zip64EndBytes
}

func verifyChecksum(entry *zip.File, data *io.SectionReader) error {
	if entry.CRC32 == 0 { // torch.serialization.set_crc32_options turns checksums off
		return nil
	}

	sum := crc32.NewIEEE()
	if _, err := io.Copy(sum, tail(data, 0)); err != nil {
		return err
	}
	if sum.Sum32() != entry.CRC32 {
		return fmt.Errorf("record %q has a wrong checksum: the file is damaged", entry.Name)
	}
	return nil
}

// loadRecord unpickles NAME.pkl, whose storages are in the folder NAME.
func (c *container) loadRecord(records map[string]*record, name string) (any, error) {
	pickle := records[name+".pkl"]
	if err := pickle.verify(); err != nil {
		return nil, err
	}

	return c.load(newInput(pickle.data), func(key string, t dtype) (*storage, error) {
		r := records[name+"/"+key]
		if r == nil {
			return nil, fmt.Errorf("storage %q is missing", key)
		}
		return &storage{*r, t}, nil
	})
}

// readLegacy reads the format of torch before 1.6: five pickles, and then each storage behind its number of elements.
func (c *container) readLegacy(file *io.SectionReader) error {
	unread := map[string]*storage{}
	declare := func(key string, t dtype) (*storage, error) {
		if unread[key] == nil {
			unread[key] = &storage{dtype: t}
		}
		return unread[key], nil
	}

	in := newInput(file)
	var magic, version, system, keys any
	for _, into := range []*any{&magic, &version, &system, &c.root, &keys} {
		value, err := c.load(in, declare)
		if err != nil {
			return err
		}
		*into = value
	}

	rest := tail(file, file.Size()-in.left)
	for _, item := range itemsOf(keys) {
		key, _ := item.(string)
		s := unread[key]
		var count int64
		err := binary.Read(rest, binary.LittleEndian, &count)
		if err != nil || s == nil || count < 0 || count > (rest.Size()-8)/s.dtype.size() {
			return fmt.Errorf("storage %.40q: %w", key, errCutOff)
		}

		_, start, _ := rest.Outer()
		length := count * s.dtype.size()
		s.record = newRecord(io.NewSectionReader(file, start+8, length), noChecksum)
		rest = tail(file, start+8+length)
		delete(unread, key)
	}

	if len(unread) > 0 {
		return fmt.Errorf("%d storages are missing: %w", len(unread), errCutOff)
	}
	if rest.Size() > 0 {
		return errConcatenated
	}
	return nil
}

// load reads one pickle. Its persistent IDs are ("storage", class, key, device, count, view), or, in the legacy format,
// ("module", class, file, source). Only torch before 1.0 wrote a view.
func (c *container) load(in *input, find func(key string, t dtype) (*storage, error)) (any, error) {
	const maxKeyBytes = 64
	m := newMachine(in, func(id []any) (any, error) {
		if at(id, 0) == "module" {
			return at(id, 1), nil
		}

		key, hasKey := at(id, 2).(string)
		if at(id, 0) != "storage" || !hasKey || len(key) > maxKeyBytes || at(id, 5) != nil {
			return nil, errors.New("an unsupported persistent ID")
		}
		t, err := dtypeOf(at(id, 1))
		if err != nil {
			return nil, err
		}
		return find(key, t)
	})

	before := in.left
	value, err := m.run()
	c.instructions += m.instructions
	c.pickleBytes += before - in.left
	return value, err
}

// tail returns a new reader of the bytes from start on.
func tail(r *io.SectionReader, start int64) *io.SectionReader {
	return io.NewSectionReader(r, start, r.Size()-start)
}
