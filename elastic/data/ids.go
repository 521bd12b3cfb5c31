package data

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/membership/input"
)

// An IDColumn is a column of a table whose values name things, such as users or words, each of which gets a row
// of an embedding.
type IDColumn struct {
	Name string
	IDs  []string // the different values, in the order in which they first come
	Rows []int    // for each sample, the index of its value in IDs
}

// ReadIDs reads a column of identifiers for each of kinds, such as "user" and "item", from a table that Open would
// read. It takes those of Options.Columns; or else for each kind the first column whose name begins with it, or
// the first that is left and no index. Values are compared as texts, without the spaces around them. Of the other
// options only those count that say how the table was saved. The Digest is for Compare.
func ReadIDs(name string, o Options, kinds ...string) ([]IDColumn, *Digest, error) {
	name, err := input.Path(name)
	if err == nil {
		err = o.validate()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("data: %w", err)
	}
	f, err := openText(name, o.Encoding)
	if err != nil {
		return nil, nil, fmt.Errorf("data: %w", err)
	}
	t := &table{file: f}
	columns, err := t.readIDs(o, kinds)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, nil, fmt.Errorf("data: %s: %w", name, err)
	}
	return columns, t.sums, nil
}

func (t *table) readIDs(o Options, kinds []string) ([]IDColumn, error) {
	o.Label, o.Like, o.Texts, o.Without = "", nil, nil, nil
	for _, kind := range kinds { // a line with such a name is the header
		o.Texts = append(o.Texts, kind, kind+"s", kind+"id", kind+"_id", kind+" id")
	}
	rows, err := t.openRows(o, false)
	n := len(kinds)
	if t.fields == 1 && n > 1 { // whatever else is wrong then
		return nil, fmt.Errorf("it has one column, want %s: set Options.Comma to what separates them", list(kinds))
	}
	if err != nil {
		return nil, err
	}
	c := newChoice(t.names, t.fields, rows)
	fields, err := c.findAll(o.Columns, "Options.Columns")
	if o.Columns == nil {
		fields = c.findKinds(kinds)
	}
	if err != nil || len(fields) != n {
		return nil, cmp.Or(err, fmt.Errorf("want the columns %s, and it has %s: name one for each in Options.Columns", list(kinds), list(c.names)))
	}
	columns, known := make([]IDColumn, n), make([]map[string]int, n)
	for i, field := range fields {
		columns[i].Name, known[i] = c.names[field], make(map[string]int)
	}
	t.sums = NewDigest(t.name, "sample")
	var content []byte
	return columns, t.eachSample(func(r record) error {
		content = content[:0]
		for i, field := range fields {
			id := input.Trim(r.fields[field])
			if err := columns[i].add(id, known[i]); err != nil {
				return fmt.Errorf("column %s: %w", columns[i].Name, err)
			}
			content = append(append(content, id...), 0)
		}
		t.sums.Add(content)
		return nil
	})
}

// findKinds returns the fields that ReadIDs takes by default, or nil if there are too few.
func (c choice) findKinds(kinds []string) []int {
	fields := slices.Repeat([]int{-1}, len(kinds))
	for _, byName := range []bool{true, false} {
		for k, kind := range kinds {
			for i := 0; i < len(c.names) && fields[k] < 0; i++ {
				fits := strings.HasPrefix(fold(c.names[i]), fold(kind)) || !byName && !slices.Contains(c.spare, i)
				if fits && !slices.Contains(fields, i) {
					fields[k] = i
				}
			}
		}
	}
	if slices.Contains(fields, -1) {
		return nil
	}
	return fields
}

// add adds a sample. known has the indices of the IDs so far.
func (c *IDColumn) add(id string, known map[string]int) error {
	row, ok := known[id]
	if !ok {
		if id == "" {
			return errors.New("it is empty: fill it in, or delete the line")
		}
		if err := checkEncoding(id); err != nil {
			return err
		}
		row, c.IDs = len(c.IDs), append(c.IDs, strings.Clone(id))
		known[c.IDs[row]] = row
	}
	c.Rows = append(c.Rows, row)
	return nil
}
