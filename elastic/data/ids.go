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
	// Name is the name of the column.
	Name string

	// IDs lists the distinct values, in the order of their first appearance.
	IDs []string

	// Rows has, for each sample, the index of its value in IDs.
	Rows []int
}

// ReadIDs reads columns of identifiers from a table in any format that [Open] accepts. It returns one
// column for each of kinds, such as "user" and "item". Values are compared as strings, without surrounding
// spaces.
//
// Options.Columns selects the columns. By default each kind gets the first column whose name begins with
// the kind, or else the first remaining column that is not a row index. The only other options that apply
// are the ones that describe the file format, such as Comma and Header.
//
// Call [Digest.Compare] on the returned digest to check that all peers have the same table.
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
		return nil, fmt.Errorf("it has one column, but the columns %s are needed: set Options.Comma to the field separator", list(kinds))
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
		return nil, cmp.Or(err, fmt.Errorf("the columns %s are needed, but it has %s: list the columns to use in Options.Columns", list(kinds), list(c.names)))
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
			if err := columns[i].add(plainSpaces(id), known[i]); err != nil {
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
			return errors.New("the value is empty: fill it in, or delete the line")
		}
		row, c.IDs = len(c.IDs), append(c.IDs, strings.Clone(id))
		known[c.IDs[row]] = row
	}
	c.Rows = append(c.Rows, row)
	return nil
}
