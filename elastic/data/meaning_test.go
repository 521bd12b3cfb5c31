package data_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestTablesOfSites(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"like.csv":      "age,sex,label\n20,f,benign\n80,m,melanoma\n50,f,nevus\n",
		"older.csv":     "age,sex,label\n40,f,benign\n90,m,melanoma\n50,f,nevus\n",
		"north.csv":     "age,sex,label\n30,f,benign\n35,m,melanoma\n31,f,benign\n",
		"alike.csv":     "age,sex,label\n61,m,melanoma\n65,f,benign\n62,f,benign\n",
		"classes.csv":   "age,sex,label\n60,f,melanoma\n65,m,nevus\n",
		"reordered.csv": "label,sex,age\nnevus,m,60\nnevus,m,70\nbenign,f,1\nbenign,f,2\n",
		"texts.csv":     "age,sex,label\n60,w,benign\n65,m,melanoma\n",
		"unnamed.csv":   "age,sex\n60,f\n65,m\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	like := func(name string) data.Options {
		s, err := data.Open(filepath.Join(dir, name), data.Options{Scale: data.Standard})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return data.Options{Like: s}
	}

	for _, tt := range []struct {
		file, set    string
		north, other data.Options
		want         string
	}{
		{"alike.csv", "south", data.Options{}, data.Options{}, "<nil>"},
		{"reordered.csv", "south", like("like.csv"), like("like.csv"), "<nil>"},
		{"alike.csv", "north", data.Options{}, data.Options{}, "has other samples"},
		{"classes.csv", "south", data.Options{}, data.Options{}, "different classes"},
		{"reordered.csv", "south", data.Options{}, data.Options{}, "different columns"},
		{"texts.csv", "south", data.Options{}, data.Options{}, "different texts"},
		{"alike.csv", "south", like("like.csv"), like("older.csv"), "different scales"},
		{"alike.csv", "south", data.Options{Scale: data.Unit}, data.Options{Scale: data.Unit}, "Options.Like"},
	} {
		errs := group(t, 2, func(ctx context.Context, g *elastic.Group, i int) error {
			if i == 0 {
				return trainOnSet(ctx, g, "north", filepath.Join(dir, "north.csv"), tt.north)
			}
			return trainOnSet(ctx, g, tt.set, filepath.Join(dir, tt.file), tt.other)
		})
		if got := fmt.Sprint(errors.Join(errs...)); !strings.Contains(got, tt.want) {
			t.Errorf("%s as set %s: got %s, want %q", tt.file, tt.set, got, tt.want)
		}
	}

	err := trainOnSet(t.Context(), nil, "south", filepath.Join(dir, "unnamed.csv"), like("like.csv"))
	if !strings.Contains(fmt.Sprint(err), "has no column label") {
		t.Errorf("a table without labels: %v", err)
	}
}

func trainOnSet(ctx context.Context, g *elastic.Group, name, path string, o data.Options) error {
	s, err := data.Open(path, o)
	if err != nil {
		return err
	}
	defer s.Close()

	for _, err := range s.Shards(ctx, g, elastic.Samples{Set: name, Batch: 4, Epochs: 1}) {
		if err == nil {
			err = elastic.Mean(ctx, g, []float32{1}, func([]float32) error { return nil })
		}
		if err != nil {
			return err
		}
	}
	return nil
}
