package python

import (
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
)

// A table is the weight of an embedding with sparse gradients. These pass between script and peer as a count in a
// message, and so many numbers and rows in the shared memory:
//
//	+------------------+---------------------+
//	| numbers, int64 … | elements of rows …  |   each with room for all rows
//	+------------------+---------------------+
//
// The peer adds the rows to the gradient's buffer, which it keeps zero between steps, and puts those of the mean in
// their place.
type table struct {
	param   int
	numbers []int64
	values  []byte
	list    []int
	rows    rowset.Set
}

// addTable notes parameter i if it is a table.
func (m *model) addTable(i int, t tensor) {
	if t.Rows == nil {
		return
	}
	rows, elements := t.Shape[0], t.param().Len()
	m.tables = append(m.tables, table{
		param: i, rows: rowset.New(rows, elements/rows, t.Size),
		numbers: allreduce.Elements[int64](allreduce.Over(m.mem[*t.Rows:][:8*rows], allreduce.Int64)),
		values:  m.mem[*t.Rows+8*rows:][:elements*t.Size],
	})
}

// TakesRows reports whether a parameter is a table.
func (m *model) TakesRows(param int) bool {
	return slices.ContainsFunc(m.tables, func(t table) bool { return t.param == param })
}

// addRows adds the rows of a pass to the gradients.
func (m *model) addRows(r *request) {
	for i := range m.tables {
		t := &m.tables[i]
		t.list = t.list[:0]
		for _, row := range t.numbers[:r.Rows[t.param]] {
			t.list = append(t.list, int(row))
		}
		t.rows.AddPacked(m.adapter.Home(t.param).Bytes(), t.values, t.list)
		if m.adapter.Rows(t.param).Touch(t.list); slices.Contains(r.Whole, t.param) {
			m.adapter.Rows(t.param).TouchAll()
		}
	}
}

// moveRows moves the rows of the means that are not zero to where the script reads them, and returns their counts
// by parameter.
func (m *model) moveRows() (counts map[int]int) {
	for i := range m.tables {
		t := &m.tables[i]
		rows, packed := m.adapter.Rows(t.param).OfMean()
		if copy(t.values, packed); packed == nil {
			mean := m.adapter.Homes(t.param)[m.side].Bytes()
			t.rows.Clear()
			t.rows.Include(rows)
			rows = &t.rows
			rows.Narrow(mean)
			rows.Pack(t.values[:0], mean, rows.List())
			rows.Zero(mean)
		}
		for k, row := range rows.List() {
			t.numbers[k] = int64(row)
		}
		if counts == nil {
			counts = make(map[int]int)
		}
		counts[t.param] = rows.Len()
	}
	return counts
}
