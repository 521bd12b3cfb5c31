package data

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadIDs(t *testing.T) {
	const same = "[7 007 8] [0 0 1 2 0 1] [31 5] [0 1 0 1 1 1]"
	lines := func(format string) (text string) {
		for i, p := range [][2]string{{"7", "31"}, {"7", "5"}, {"007", "31"}, {"8", "5"}, {"7", "5"}, {"007", "5"}} {
			text += fmt.Sprintf(format, p[0], p[1], i)
		}
		return text
	}
	for _, tt := range []struct {
		text string
		o    Options
		want string
	}{
		{"user,item\n" + lines("%[1]s,%[2]s\n"), Options{}, same},
		{lines("%[1]s\t%[2]s\t4\t88125094%[3]d\n"), Options{}, same},
		{"\ufeff# export\r\nuser; item\r\n\r\n" + lines("\"%[1]s\" ; %[2]s \r\n"), Options{}, same},
		{",user,item\n" + lines("%[3]d,%[1]s,%[2]s\n"), Options{}, same},
		{"movieId,UserID\n" + lines("%[2]s,%[1]s\n"), Options{}, same},
		{"when,what,who\n" + lines("1%[3]d,%[2]s,%[1]s\n"), Options{Columns: []string{"who", "what"}}, same},
		{"user_id,film\nann,Up\nbo,\"Lola, again\"\n", Options{}, "[ann bo] [0 1] [Up Lola, again] [0 1]"},
		{lines("%[1]s::%[2]s::5\n"), Options{Comma: ':'}, same},
		{lines(`{"user": "%[1]s", "item": %[2]s}` + "\n"), Options{}, same},
		{lines("%[1]s::%[2]s::5\n"), Options{}, "it has one column, but the columns user, item are needed: set Options.Comma"},
		{"user,item\n1,2\n1,3\n", Options{Columns: []string{"user", "film"}}, `it has no column "film"`},
		{"user,item\n1,2\n1,3\n", Options{Columns: []string{"user"}}, "list the columns to use in Options.Columns"},
		{"user,item\n1,2\n1,3\n2,\n", Options{}, "line 4: column item: the value is empty"},
		{"user,item\n1,2\n1,3\n2,3,4\n", Options{}, "line 4: 3 fields"},
		{"user,item\n", Options{}, "it has no samples"},
	} {
		name := filepath.Join(t.TempDir(), "pairs.csv")
		if err := os.WriteFile(name, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		c, _, err := ReadIDs(name, tt.o, "user", "item")
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(c[0].IDs, c[0].Rows, c[1].IDs, c[1].Rows)
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%q: got %s, want %s", tt.text, got, tt.want)
		}
	}
}
