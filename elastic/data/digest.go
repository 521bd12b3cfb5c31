package data

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
)

// A Digest is a summary of a data set, by which peers check before their first step that all have the
// same samples, and locate the first that differs. [Set.Shards] does this for the file that it reads. A
// program that reads its samples itself passes each to Add, and calls Compare before Group.Shards.
//
// The digest of a table or of IDX files covers all the data that is used. The digest of images covers all
// file names and sizes, and the first 128 KB and last 16 bytes of each image. If that is more than 1 GB in
// total, the content of only 20,000 images is covered. For a Set from [Func], only the number and size of
// the samples are compared.
type Digest struct {
	facts  []string // options that must be equal, in words
	form   uint64   // the set's fingerprint
	count  int      // of samples
	level  uint     // a block covers 1<<level samples
	blocks []block

	meaning []byte // see Set.meaning; nil for a digest that the program has made

	needsDecimal bool // see withoutDecimal

	about string                       // Set.String, for the log
	name  string                       // on this peer, for errors
	where func(first, last int) string // names some samples, for errors
}

// A block summarizes consecutive samples by two sums: of their hashes, and of each hash times the sample's
// number, from 1 on. If exactly one sample differs, the quotient of the two differences is its number.
type block struct{ sum, placed uint64 }

const maxBlocks = 512

// NewDigest returns an empty digest. Error messages use name for the data set, and each for one sample:
// with "main.go" and "line", the third sample is "line 3 of main.go".
func NewDigest(name, each string) *Digest {
	return &Digest{name: name, where: func(first, last int) string {
		if first == last {
			return fmt.Sprintf("%s %d of %s", each, first+1, name)
		}
		return fmt.Sprintf("one of %ss %d to %d of %s", each, first+1, last+1, name)
	}}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Add adds the next sample.
func (d *Digest) Add(sample []byte) { d.add(crc32.Checksum(sample, castagnoli)) }

func (d *Digest) add(hash uint32) {
	if d.count == maxBlocks<<d.level {
		d.fold()
	}
	if d.count&(1<<d.level-1) == 0 {
		d.blocks = append(d.blocks, block{})
	}
	d.count++
	b := &d.blocks[len(d.blocks)-1]
	b.sum += uint64(hash)
	b.placed += uint64(hash) * uint64(d.count)
}

// fold merges pairs of blocks, which doubles the samples per block.
func (d *Digest) fold() {
	for i := range d.blocks {
		if b := d.blocks[i]; i%2 == 0 {
			d.blocks[i/2] = b
		} else {
			d.blocks[i/2].sum += b.sum
			d.blocks[i/2].placed += b.placed
		}
	}
	d.blocks, d.level = d.blocks[:(len(d.blocks)+1)/2], d.level+1
}

// Note adds a text that must be equal on all peers, such as an option that changes the samples.
func (d *Digest) Note(fact string) { d.facts = append(d.facts, fact) }

// Compare makes the peers of a group compare their digests, including peers that join later. A checkpoint
// that was trained on other samples is rejected. If the digest belongs to a Set, Compare logs
// [Set.String]. It does nothing if d is nil.
func (d *Digest) Compare(g *elastic.Group) {
	if d == nil {
		return
	}
	g.SetDataDigest(d.encode(), d.compare)
	g.SetEncodingDigest(d.meaning, compareMeanings)
	if d.about != "" {
		elastic.DescribeData(g, d.about)
	}
}

// head returns pointers to the fields that precede the sums, for encoding and decoding as JSON.
func (d *Digest) head() []any { return []any{&d.facts, &d.form, &d.count, &d.level} }

// encode returns the head as one line of JSON, followed by the sums, little-endian.
func (d *Digest) encode() []byte {
	b, err := json.Marshal(d.head())
	if err != nil {
		panic(fmt.Sprintf("data: digest of %s: %v", d.name, err)) // cannot happen: it has only strings and numbers
	}
	b = append(b, '\n')
	for _, s := range d.blocks {
		b = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, s.sum), s.placed)
	}
	return b
}

var errDigest = errors.New("data: invalid data set digest")

func parseDigest(b []byte) (*Digest, error) {
	line, sums, _ := bytes.Cut(b, []byte{'\n'})
	d := &Digest{}
	head := d.head()
	if err := json.Unmarshal(line, &head); err != nil {
		return nil, fmt.Errorf("%w: %w", errDigest, err)
	}
	if d.level > 31 || d.count < 0 || len(sums) != 16*((d.count+1<<d.level-1)>>d.level) || len(sums) > 16*maxBlocks {
		return nil, fmt.Errorf("%w: %d bytes for %d samples in blocks of 1<<%d", errDigest, len(sums), d.count, d.level)
	}
	for ; len(sums) > 0; sums = sums[16:] {
		d.blocks = append(d.blocks, block{binary.LittleEndian.Uint64(sums), binary.LittleEndian.Uint64(sums[8:])})
	}
	return d, nil
}

// compare returns an error that names a peer whose samples differ from the majority's, and where.
func (d *Digest) compare(ids []string, all [][]byte) error {
	if d.needsDecimal {
		all = slices.Clone(all)
		if i := slices.IndexFunc(all, func(other []byte) bool { return bytes.Equal(other, d.withoutDecimal()) }); i >= 0 {
			all[i] = d.encode()
		}
	}

	odd, usual, more := minority(all)
	if odd < 0 {
		return nil
	}
	a, err := parseDigest(all[odd])
	if err != nil {
		return fmt.Errorf("%w of %s", err, ids[odd])
	}
	b, err := parseDigest(all[usual])
	if err != nil {
		return fmt.Errorf("%w of %s", err, ids[usual])
	}
	if hasFirstRules := slices.Contains(a.facts, firstRulesFact); hasFirstRules != slices.Contains(b.facts, firstRulesFact) {
		with, without := ids[odd], ids[usual]
		if !hasFirstRules {
			with, without = without, with
		}
		remedy := "pass -table-rules 1 to ringrun, or set Options.Rules to 1"
		if slices.Contains(d.facts, firstRulesFact) {
			remedy = "leave out -table-rules and Options.Rules"
		}
		return fmt.Errorf("%s has %s, but %s does not: %s", with, firstRulesFact, without, remedy)
	}

	text := "peers read different data: " + d.difference(a, b, ids[odd], ids[usual])
	if more > 0 {
		text += fmt.Sprintf(", as do %d more peers", more)
	}
	return errors.New(text + ". Give all peers the same data set and options, or give each different data set its own name (Samples.Set)")
}

const decimalFact = "Options.Decimal"

// withoutDecimal returns the encoding that d has in the checkpoint of a release that chose the decimal sign itself. No
// peer can have it, if the table needs the option.
func (d *Digest) withoutDecimal() []byte {
	stored := *d
	stored.facts = slices.DeleteFunc(slices.Clone(d.facts), func(fact string) bool { return strings.HasPrefix(fact, decimalFact) })
	return stored.encode()
}

// minority returns the first peer whose digest differs from the most common one, or -1; the first peer
// with the most common one; and how many more peers differ. Peers without a digest are ignored.
func minority(all [][]byte) (odd, usual, more int) {
	votes := make(map[string]int)
	for _, b := range all {
		votes[string(b)]++
	}
	votes[""] = 0
	for i, b := range all {
		if votes[string(b)] > votes[string(all[usual])] {
			usual = i
		}
	}
	odd = -1
	for i, b := range all {
		switch {
		case len(b) == 0 || bytes.Equal(b, all[usual]):
		case odd < 0:
			odd = i
		default:
			more++
		}
	}
	return odd, usual, more
}

// difference describes how a, the digest of peer on, differs from b, that of peer than.
func (d *Digest) difference(a, b *Digest, on, than string) string {
	if a.count == 0 && b.count > 0 {
		return fmt.Sprintf("%s generates its own samples, but %s reads %d from a file", on, than, b.count)
	}
	if b.count == 0 && a.count > 0 {
		return d.difference(b, a, than, on)
	}
	for i := range min(len(a.facts), len(b.facts)) {
		if a.facts[i] != b.facts[i] {
			return fmt.Sprintf("%s has %s, and %s has %s", on, a.facts[i], than, b.facts[i])
		}
	}
	first, last := a.differs(b)
	switch {
	case a.count != b.count:
		return fmt.Sprintf("%s has %d samples on %s and %d on %s, and the first difference is in %s", d.name, a.count, on, b.count, than, d.where(first, last))
	case first < 0:
		return fmt.Sprintf("%s is the same on %s and %s, but their options are not", d.name, on, than)
	}
	return fmt.Sprintf("%s on %s differs from %s", d.where(first, last), on, than)
}

// differs returns the range of samples that contains the first difference, or -1, -1.
func (d *Digest) differs(e *Digest) (first, last int) {
	d, e = d.clone(), e.clone()
	for d.level < e.level {
		d.fold()
	}
	for e.level < d.level {
		e.fold()
	}
	for i := range max(len(d.blocks), len(e.blocks)) {
		var a, b block // of no samples
		if i < len(d.blocks) {
			a = d.blocks[i]
		}
		if i < len(e.blocks) {
			b = e.blocks[i]
		}
		if a == b {
			continue
		}
		first = i << d.level
		last = min(first+1<<d.level, max(d.count, e.count)) - 1
		sum, placed := int64(a.sum-b.sum), int64(a.placed-b.placed)
		if sum != 0 && placed%sum == 0 && placed/sum > int64(first) && placed/sum <= int64(last)+1 {
			first = int(placed/sum) - 1
			last = first
		}
		return first, last
	}
	return -1, -1
}

func (d *Digest) clone() *Digest {
	c := *d
	c.blocks = slices.Clone(d.blocks)
	return &c
}

// fingerprintSamples is how many samples go into the fingerprint.
const fingerprintSamples = 8

// fingerprint is a quick hash of the data and the options. It seeds the order of samples, so checkpoints
// from the middle of an epoch depend on it: do not change it. Peers compare the Digest, not this.
func (s *Set) fingerprint() (uint64, error) {
	h := fnv.New64a()
	classes, columns := s.classes, s.columnsOf(s.spellings.of, func(text string) string { return s.spellings.of(canonical(text, false)) })
	if _, first := s.source.(*firstTable); first {
		columns = s.Columns()
	}
	if s.label.exact { // the fingerprint knows no leading zeros
		classes = nil
		for _, name := range s.classes {
			classes = append(classes, canonical(name, false))
		}
	}
	fmt.Fprintf(h, "%d %v %d %q %q %d %+v %v ", s.count, s.shape, s.outputs, s.spellings.ofAll(classes), columns, s.options.Scale, s.part, s.scale.means)
	for _, c := range s.columns {
		if c.texts != nil {
			fmt.Fprintf(h, "%d ", c.texts.usual)
		}
	}
	n := min(fingerprintSamples, s.count)
	for i := range n {
		if err := s.source.sign(h, i*((s.count-1)/max(n-1, 1))); err != nil {
			return 0, fmt.Errorf("data: %w", err)
		}
	}
	return h.Sum64(), nil
}

// writeValues writes a sample's numbers for the fingerprint.
func writeValues(w io.Writer, x, y []float32) error {
	if err := binary.Write(w, binary.LittleEndian, x); err != nil {
		return err
	}
	return binary.Write(w, binary.LittleEndian, y)
}

// Digest returns the digest of the set, for a program that takes its samples with Read and calls
// Group.Shards itself. It is nil for [Func], whose samples may change at random.
func (s *Set) Digest() (*Digest, error) {
	_, d, err := s.describe()
	return d, err
}

// describe returns the fingerprint of the set and its digest, which is nil for Func.
func (s *Set) describe() (print uint64, d *Digest, err error) {
	if print, err = s.fingerprint(); err != nil {
		return 0, nil, err
	}
	sums, err := s.source.digest(s.options.Readers)
	if err != nil {
		return 0, nil, fmt.Errorf("data: %w", err)
	}
	if sums == nil {
		return print, nil, nil
	}
	copied := *sums
	copied.form, copied.facts, copied.about = print, s.facts(), s.String()
	copied.meaning = s.meaning()
	copied.needsDecimal = s.needsDecimal
	return print, &copied, nil
}

// facts returns the options that must be equal on all peers, worded for an error message.
func (s *Set) facts() []string {
	facts := []string{fmt.Sprint("Options.Scale ", s.options.Scale), "all samples"}
	if s.part.every > 0 {
		facts[1] = fmt.Sprintf("the part of Split(%d)", s.part.every)
	}
	if s.columns == nil {
		return append(facts, fmt.Sprint("samples of the shape ", s.shape), "classes "+short(s.classes))
	}
	if _, first := s.source.(*firstTable); first {
		facts = append(facts, firstRulesFact)
	}
	facts = append(facts, "the label "+s.spellings.of(s.label.name), "columns "+short(s.spellings.ofAll(s.columnNames())))
	if s.options.Decimal != 0 {
		facts = append(facts, fmt.Sprintf("%s %q", decimalFact, s.options.Decimal))
	}
	return facts
}

// short abbreviates a long list, and adds a checksum so that different lists still differ.
func short(names []string) string {
	all := strings.Join(names, ", ")
	if len(names) <= 20 {
		return all
	}
	return fmt.Sprintf("%s, … (%d, %08x)", strings.Join(names[:20], ", "), len(names), crc32.Checksum([]byte(all), castagnoli))
}
