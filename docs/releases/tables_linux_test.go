package releases

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

func hasTables(r release) bool { return r.tables }

// rightlyRead are tables that every release reads rightly, if it reads them at all.
var rightlyRead = []string{
	"sepal,petal,species\n5.1,1.4,setosa\n7,4.5,versicolor\n",
	"\ufeffsepal;petal;species\r\n5,1;1,4;setosa\r\n7;4,5;versicolor\r\n",
	"Flowers of 2026\n\nsepal petal species\n5.1 1.4 setosa\n7 4.5 versicolor\n",
	",a,label\n0,5,x\n1,7,y\n",
	"5.1,1.4,setosa\n4.9,1.3,setosa\n7,4.5,versicolor\n",
	`{"x":[1,2],"label":"a"}` + "\n" + `{"x":[3,4],"label":"b"}`,
	"@relation r\n@attribute a real\n@attribute class {x,y}\n@data\n1,x\n2,y\n",
	"@relation r\n@attribute town string\n@attribute class {x,y}\n@data\nNew York,x\nUlm,y\n",
	"a,class,b\n1,x,2\n3,y,4\n5,x,6\n",
	"x,y,z\n1.5,0,3\n4.5,1,6\n2.5,1,2\n",
	"gene,label\nA,x\na,y\nA,y\na,x\n",
	"size,label\n1,b\n2,B\n3,b\n4,B\n",
	"mass\tlabel\n1.234\tx\n2.500\ty\n",
	"red,250\ngreen,17\nblue,93\n",
	"10,20,small\n30,45,big\n35,50,big\n",
	"floor,label\n'3',x\n'4',y\n'3',y\n",
	"shift,label\n08:00,x\n16:00,y\n08:00,y\n",
	"n,label\n3,min\n9,max\n2,min\n7,mean\n",
}

// readAll returns what a build of tablesProgram makes of each table.
func (u user) readAll(program string, tables []string) []string {
	u.Helper()
	args := []string{program, "read"}
	for i, text := range tables {
		args = append(args, fmt.Sprint("table", i))
		u.write(args[len(args)-1], text)
	}

	lines := slices.Collect(strings.Lines(u.run(args...)))
	if len(lines) != len(tables) {
		u.Fatalf("%d readings of %d tables", len(lines), len(tables))
	}
	return lines
}

func isRefusal(reading string) bool { return strings.HasPrefix(reading, `"refused: `) }

func TestReadings(t *testing.T) {
	forEach(t, hasTables, func(t *testing.T, r release) {
		u := newUser(t)
		now := u.readAll(today(t, tablesProgram), rightlyRead)
		for i, then := range u.readAll(r.built(t, tablesProgram), rightlyRead) {
			if isRefusal(now[i]) || (!isRefusal(then) && now[i] != then) {
				t.Errorf("%q is read as\n%sand by the release as\n%s", rightlyRead[i], now[i], then)
			}
		}
	})
}

// randomTable returns a small table whose fields are often of doubtful meaning.
func randomTable(r *rand.Rand) string {
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	kinds := [][]string{
		{"1", "2", "17", "250", "2019"}, {"0.5", "1.234", "12.500", "3"}, {"0,5", "1,234", "7"}, {"5 kg", "6 kg", "7 %"},
		{"a", "b", "A", "New York"}, {"x", "y"}, {"'3'", "08:00", `"q"`, "Total", "NA"},
	}
	separator := pick(",", ",", ";", "\t", " ")

	columns := make([][]string, 2+r.IntN(3))
	var header []string
	for i := range columns {
		columns[i] = kinds[r.IntN(len(kinds))]
		header = append(header, pick("", "id", "a", "b", "x", "y", "class", "label", "label", "20"))
	}

	var lines []string
	if r.IntN(5) > 0 {
		lines = append(lines, strings.Join(header, separator))
	}
	for range 2 + r.IntN(5) {
		var fields []string
		for _, values := range columns {
			fields = append(fields, pick(values...))
		}
		lines = append(lines, strings.Join(fields, separator))
	}
	return strings.Join(lines, "\n") + "\n"
}

// TestRules checks on random tables that -table-rules 1 reads what 8faea9a reads, and that the default reads what
// the later releases read, rightly or not: stored models depend on both.
func TestRules(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	tables := make([]string, 3000)
	if !ringtest.InTier(ringtest.Full) {
		tables = tables[:1000]
	}
	for i := range tables {
		tables[i] = randomTable(random)
	}

	forEach(t, hasTables, func(t *testing.T, r release) {
		u := newUser(t)
		if r.commit == "8faea9a" {
			u.env = []string{"RINGRUN_TABLE_RULES=1"}
		}

		now, read := u.readAll(today(t, tablesProgram), tables), 0
		for i, then := range u.readAll(r.built(t, tablesProgram), tables) {
			if isRefusal(then) {
				continue
			}
			read++
			if now[i] != then {
				t.Fatalf("%q is read as\n%sand by the release as\n%s", tables[i], now[i], then)
			}
		}
		if read < len(tables)/10 {
			t.Errorf("the release reads only %d of %d tables", read, len(tables))
		}
	})
}

// TestStoredReading lets a release train on tables that the releases read differently. Today's build of the program
// must resume from the checkpoint, and load the model, with the release's reading and so to the same bits.
func TestStoredReading(t *testing.T) {
	tables := map[string]func(i int) string{
		"id,age,mass,label":  func(i int) string { return fmt.Sprintf("%d,%d,%d,", 8000+i*37%101, i%7, i%5) },
		",age,label":         func(i int) string { return fmt.Sprintf("%d,%d,", i*37%101, i%7) },
		"term,rate,label":    func(i int) string { return fmt.Sprintf("%dkg,%d,", 12*(1+i%3), i%7) },
		"age,children,label": func(i int) string { return fmt.Sprintf("%d,%d,", i%7, i%3) },
	}

	forEach(t, hasTables, func(t *testing.T, r release) {
		for header, features := range tables {
			u, text := newUser(t), header+"\n"
			for i := range 40 {
				text += features(i) + []string{"yes", "no"}[i%2] + "\n"
			}
			u.write("table.csv", text)

			old := []string{r.built(t, "cmd/ringrun"), r.steady(), "-checkpoint old", r.built(t, tablesProgram), "train -table table.csv"}
			now := []string{today(t, "cmd/ringrun"), r.steady(), "-checkpoint new", today(t, tablesProgram), "train -table table.csv"}
			u.run(append(old, "-epochs 1")...)
			u.run("cp -r old new")
			for _, epochs := range []string{"-epochs 2", "-epochs 3"} { // the second time from today's own checkpoint
				want := u.after(u.run(append(old, epochs)...), "weights ")
				if got := u.after(u.run(append(now, epochs)...), "weights "); got != want {
					t.Errorf("%s, %s: resumed today it learns %s, and with the release %s", header, epochs, got, want)
				}
			}

			u.run(r.built(t, tablesProgram), "train -table table.csv -save m.safetensors")
			want := u.after(u.run(r.built(t, tablesProgram), "train -table table.csv -load m.safetensors"), "weights ")
			if got := u.after(u.run(today(t, tablesProgram), "train -table table.csv -load m.safetensors"), "weights "); got != want {
				t.Errorf("%s: from the stored model it learns %s, and with the release %s", header, got, want)
			}
		}
	})
}
