package data

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestRealTables: what programs write that are not Excel or pandas.
func TestRealTables(t *testing.T) {
	for _, tt := range []struct {
		name, text string
		o          Options
		columns    []string
		want       string
	}{
		{"R, with names of rows", "\"sepal\" \"petal\" \"species\"\n\"a\" 5.1 1400 \"setosa\"\n\"b\" 4.9 0.25 \"rosa\"\n", Options{Without: []string{"1"}},
			[]string{"sepal", "petal"}, "[2] [rosa setosa]\n[5.1 1400] [0 1]\n[4.9 0.25] [1 0]\n"},
		{"R, with numbers of rows", "sepal\tpetal\tspecies\n1\t5.1\t1400\tsetosa\n2\t4.9\t0.25\trosa\n", Options{},
			[]string{"sepal", "petal"}, "[2] [rosa setosa]\n[5.1 1400] [0 1]\n[4.9 0.25] [1 0]\n"},
		{"a comma at the end of all lines but the first", "a,b,label\n1,2,0,\n3,4,1,\n", Options{},
			[]string{"a", "b"}, "[2] [0 1]\n[1 2] [1 0]\n[3 4] [0 1]\n"},
		{"quotes behind spaces", "\"a\", \"b\", \"label\"\n1, 2, \"x, y\"\n3, 4, \"z\"\n", Options{},
			[]string{"a", "b"}, "[2] [x, y z]\n[1 2] [1 0]\n[3 4] [0 1]\n"},
		{"only texts", "color,size,label\nred,big,yes\nred,small,no\nblue,big,no\n", Options{},
			[]string{"color=blue", "color=red", "size=big", "size=small"}, "[4] [no yes]\n[0 1 1 0] [0 1]\n[0 1 0 1] [1 0]\n[1 0 1 0] [1 0]\n"},
		{"only texts, without names", "red,big,yes\nred,small,no\nblue,big,no\n", Options{Label: "3"},
			[]string{"1=blue", "1=red", "2=big", "2=small"}, "[4] [no yes]\n[0 1 1 0] [0 1]\n[0 1 0 1] [1 0]\n[1 0 1 0] [1 0]\n"},
		{"commas in texts", "name;city;label\nDoe, J.;Rome;a\nRoe, J.;Bari;b\n", Options{Without: []string{"name"}},
			[]string{"city=Bari", "city=Rome"}, "[2] [a b]\n[0 1] [1 0]\n[1 0] [0 1]\n"},
		{"columns of one name", "a,a,a.1,label\n1,2,3,0\n3,4,5,1\n", Options{},
			[]string{"a", "a.1", "a.1.1"}, "[3] [0 1]\n[1 2 3] [1 0]\n[3 4 5] [0 1]\n"},
		{"long numbers as names", "a,label\n1,12345678901234567\n2,12345678901234568\n", Options{},
			[]string{"a"}, "[1] [12345678901234567 12345678901234568]\n[1] [1 0]\n[2] [0 1]\n"},
		{"a column called -", "-,b\n1,2\n3,4\n", Options{Label: "1", Numbers: true},
			[]string{"b"}, "[1] []\n[2] [1]\n[4] [3]\n"},
		{"a key that comes later", `{"a":1,"label":0}{"b":2,"a":3,"label":1}`, Options{Fill: true},
			[]string{"a", "b"}, "[2] [0 1]\n[1 2] [1 0]\n[3 2] [0 1]\n"},
	} {
		s, err := open(t, "table", tt.text, tt.o)
		if err != nil {
			t.Errorf("%s: %v", tt.name, err)
			continue
		}
		if got := say(s); got != tt.want || !slices.Equal(s.Columns(), tt.columns) {
			t.Errorf("%s: got %q\n%swant %q\n%s", tt.name, s.Columns(), got, tt.columns, tt.want)
		}
		if s, err = open(t, "table", tt.text, Options{Like: s}); err != nil {
			t.Errorf("%s, like itself: %v", tt.name, err)
		} else if got := say(s); got != tt.want {
			t.Errorf("%s, like itself: got\n%swant\n%s", tt.name, got, tt.want)
		}
	}
}

// TestColumnScan: the file to test with of the UCI repository begins with a remark, and ends each
// class with a point.
func TestColumnScan(t *testing.T) {
	train, err := open(t, "adult.data", "39, State-gov, 13, <=50K\n50, ?, 9, >50K\n38, Private, 9, <=50K\n28, Private, 13, >50K\n\n", Options{Label: "4", Fill: true})
	if err != nil {
		t.Fatal(err)
	}
	test, err := open(t, "adult.test", "|1x3 Cross validator\n25, Private, 7, <=50K.\n38, Never-worked, 9, >50K.\n\n", Options{Like: train, AllowUnknown: true})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := say(test), "[4] [<=50K >50K]\n[25 1 0 7] [1 0]\n[38 0 0 9] [0 1]\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// TestNoLabel: sets without labels fit those that they are like.
func TestNoLabel(t *testing.T) {
	train, err := open(t, "train", "a,b\n1,2\n", Options{Label: "-"})
	if err != nil {
		t.Fatal(err)
	}
	test, err := open(t, "test", "a,b\n3,4\n", Options{Like: train})
	if err != nil || test.Outputs() != train.Outputs() {
		t.Errorf("%d and %d outputs, %v", train.Outputs(), test.Outputs(), err)
	}
	images, labels := write(t, "images", idxText(8, []int{2, 1}, 0, 255)), write(t, "labels", idxText(8, []int{2}, 1, 0))
	if train, err = IDX(images, labels, Options{}); err != nil {
		t.Fatal(err)
	}
	defer train.Close()
	if test, err = IDX(images, "", Options{Like: train}); err != nil {
		t.Fatal(err)
	}
	defer test.Close()
	if got, want := say(test), "[1] [0 1]\n[0] [0 0]\n[1] [0 0]\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// TestCutInText: a text of several lines is one field, also where it looks like records and the buffer ends
// within it.
func TestCutInText(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for shift := range 36 {
		const rows = 5000
		text := strings.Repeat("\n", shift) + strings.Repeat("1,0,\"so\n7,1,it is\n7,1,said\"\n2,1,\n", rows)
		s, err := open(t, "table", text, Options{Label: "2", Columns: []string{"1"}})
		if err != nil {
			t.Fatal(err)
		}
		if s.Len() != 2*rows {
			t.Errorf("%d samples, want %d", s.Len(), 2*rows)
		}
	}
}

// TestCancelledBetween: a loop ends when it is told to, though all is read.
func TestCancelledBetween(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	batches := 0
	for _, err := range (&shelf{}).set(t, 100, Options{}).Batches(ctx, 50) {
		if batches++; batches == 2 && !errors.Is(err, context.Canceled) {
			t.Errorf("after the end: %v", err)
		}
		cancel()
	}
}

// TestPrices: whole numbers that hardly come again are no classes, unless somebody says so.
func TestPrices(t *testing.T) {
	var text strings.Builder
	text.WriteString("rooms,price\n")
	for i := range 30 {
		fmt.Fprintf(&text, "%d,%d\n", i%4, 100_000+500*(i%12))
	}
	if _, err := open(t, "houses", text.String(), Options{Label: "price"}); err == nil || !strings.Contains(err.Error(), "price, has 12 different numbers") || !strings.Contains(err.Error(), "Options.Numbers") {
		t.Error(err)
	}
	if s, err := open(t, "houses", text.String(), Options{Label: "price", Texts: []string{"price"}}); err != nil || s.Outputs() != 12 {
		t.Errorf("named as texts: %v", err)
	}
}
