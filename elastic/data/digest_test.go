package data

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"image/color"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestFirstDifference: of data of any length the first block that differs is found, and the sample itself
// if no other one in its block differs.
func TestFirstDifference(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	digest := func(samples []int) *Digest {
		d := NewDigest("t", "line")
		for _, s := range samples {
			d.Add(fmt.Append(nil, "sample ", s))
		}
		sent, err := parseDigest(d.encode())
		if err != nil {
			t.Fatal(err)
		}
		return sent
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for seed := range 300 {
		n := 1 + rng.IntN(5000)
		samples := make([]int, n)
		for i := range samples {
			samples[i] = i
		}
		a := digest(samples)
		if first, _ := a.differs(digest(samples)); first >= 0 {
			t.Fatalf("seed %d: sample %d of %d differs from itself", seed, first, n)
		}
		at := rng.IntN(n)
		samples[at] = -1
		if first, last := a.differs(digest(samples)); first != at || last != at {
			t.Errorf("seed %d: samples %d to %d of %d differ, want %d", seed, first, last, n, at)
		}
		for i := at; i < n; i++ { // as from a line too much
			samples[i] = i - 1
		}
		samples = samples[:1+at+rng.IntN(n-at)]
		first, last := a.differs(digest(samples))
		if first > at || last < at || last-first >= 1<<a.level {
			t.Errorf("seed %d: samples %d to %d of %d and %d differ, want %d among them", seed, first, last, n, len(samples), at)
		}
	}
}

// TestMinority: who differs from most is named, and the founder is right among two.
func TestMinority(t *testing.T) {
	for _, tt := range []struct {
		all              string
		odd, usual, more int
	}{{"aaa", -1, 0, 0}, {"ab", 1, 0, 0}, {"baa", 0, 1, 0}, {"a-a", -1, 0, 0}, {"-ab-", 2, 1, 0}, {"abbca", 1, 0, 2}, {"--", -1, 0, 0}} {
		var all [][]byte
		for _, c := range tt.all {
			all = append(all, bytes.Trim([]byte(string(c)), "-"))
		}
		if odd, usual, more := minority(all); odd != tt.odd || usual != tt.usual || more != tt.more {
			t.Errorf("%s: %d, %d, %d", tt.all, odd, usual, more)
		}
	}
}

// TestEverySampleCounts: whatever is changed in a file, that line or image is named, and what says the same
// in another way is no difference.
func TestEverySampleCounts(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	var rows []string
	for i := range 600 {
		rows = append(rows, fmt.Sprintf("%d,%v,%s,%s", i%7, float32(i)/8, []string{"red", "blue"}[i%2], []string{"yes", "no"}[i/2%2]))
	}
	open := func(rows []string, end string) *Digest {
		path := filepath.Join(t.TempDir(), "t.csv")
		if err := os.WriteFile(path, []byte("a,b,c,label"+end+strings.Join(rows, end)+end), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := Open(path, Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		d, err := s.Digest()
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	ids := []string{"p0", "p1", "p2"}
	compare := func(d, other *Digest) error {
		return d.compare(ids, [][]byte{d.encode(), other.encode(), d.encode()})
	}
	was := open(rows, "\n")
	if err := compare(was, open(rows, "\r\n")); err != nil {
		t.Error(err)
	}
	for at := range rows {
		for _, change := range [][2]string{{",", "9,"}, {",", ",9"}, {"red", "blue"}, {"no", "yes"}} {
			changed := strings.Replace(rows[at], change[0], change[1], 1)
			if changed == rows[at] || at%37 != 0 {
				continue
			}
			other := append(append(append([]string(nil), rows[:at]...), changed), rows[at+1:]...)
			err := compare(was, open(other, "\n"))
			if want := fmt.Sprintf("line %d of ", at+2); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "t.csv on p1 differs from p0") {
				t.Errorf("%s in place of %s: %v, want %s", changed, rows[at], err, want)
			}
		}
	}
	err := compare(was, open(rows[:599], "\n"))
	if err == nil || !strings.Contains(err.Error(), "599 samples on p1 and 600 on p0") || !strings.Contains(err.Error(), "line 601 of") {
		t.Errorf("without the last line: %v", err)
	}
}

// TestOrderStays: a checkpoint of old goes on with the samples that its walk had not come to. The
// numbers are those of the first release.
func TestOrderStays(t *testing.T) {
	for _, tt := range []struct {
		name string
		as   Options
		want uint64
	}{
		{"passengers.csv", Options{Label: "survived", Without: []string{"name"}, Fill: true, Scale: Standard}, 0xc55c29ec200e5af},
		{"points.csv", Options{Label: "y", Numbers: true}, 0xa5782af41c1c5197},
	} {
		s, err := Open(filepath.Join("testdata", tt.name), tt.as)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if got, err := s.fingerprint(); got != tt.want || err != nil {
			t.Errorf("%s: %#x, want %#x, %v", tt.name, got, tt.want, err)
		}
	}
}

// TestEveryImageCounts: names, sizes and contents of images are compared, and values and labels of IDX.
func TestEveryImageCounts(t *testing.T) {
	files := map[string]string{}
	for i := range 20 {
		files[fmt.Sprintf("%s/%02d.png", []string{"cat", "dog"}[i/10], i)] = pngOf(picture(2, 2, color.Gray{uint8(i)}))
	}
	digest := func(s *Set, err error) *Digest {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		d, err := s.Digest()
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	differ := func(a, b *Digest, want string) {
		t.Helper()
		err := a.compare([]string{"p0", "p1"}, [][]byte{a.encode(), b.encode()})
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	was := digest(Open(folder(t, files), Options{}))
	differ(was, digest(Open(folder(t, files), Options{})), "")
	differ(was, digest(Open(folder(t, files), Options{Gray: true})), "samples of the shape [1 2 2]")
	with := func(name, text string) *Digest {
		other := maps.Clone(files)
		if delete(other, name); text != "" {
			other[name] = text
		}
		return digest(Open(folder(t, other), Options{}))
	}
	changed := pngOf(picture(2, 2, color.Gray{200}))
	if len(changed) != len(files["cat/07.png"]) {
		t.Fatalf("%d and %d bytes", len(changed), len(files["cat/07.png"]))
	}
	differ(was, with("cat/07.png", changed), "cat/07.png on p1 differs from p0")
	differ(was, with("dog/13.png", ""), "19 samples on p1 and 20 on p0, and the first difference is in")

	idx := func(pixel, label byte) *Digest {
		return digest(IDX(write(t, "images", idxText(8, []int{3, 2}, 0, 255, 1, 2, 3, pixel)), write(t, "labels", idxText(8, []int{3}, 1, label, 0)), Options{}))
	}
	differ(idx(9, 1), idx(9, 1), "")
	differ(idx(9, 1), idx(8, 1), "sample 3 of ")
	differ(idx(9, 1), idx(9, 0), "sample 2 of ")
}

// TestDigestsStay: a checkpoint is refused if its data have another digest, so each stays to the byte as it
// was in the first programs with digests.
func TestDigestsStay(t *testing.T) {
	idx := write(t, "images", idxText(8, []int{3, 2}, 0, 255, 1, 2, 3, 4))
	for _, tt := range []struct {
		name, want string
		open       func() (*Set, error)
	}{
		{"passengers.csv", "7fb74aed276b42297c13093c2613a2d896b22d579e8a0ab6c505312c2fe7311e", func() (*Set, error) {
			return Open(filepath.Join("testdata", "passengers.csv"), Options{Label: "survived", Without: []string{"name"}, Fill: true, Scale: Standard})
		}},
		{"points.csv", "bd0da4c81f2315fddab061a10b8d0b12a59ffc9ca9a2ca4912791706542e43fe", func() (*Set, error) {
			return Open(filepath.Join("testdata", "points.csv"), Options{Label: "y", Numbers: true})
		}},
		{"JSON", "0aaffcd141ddbf65a0497e0feaec9cc0912ff91c057c5369bc93518fd7df6e0b", func() (*Set, error) {
			return Open(write(t, "t.json", `{"a": 1, "label": "x"}`+"\n"+`{"a": 2.5, "label": "y"}`), Options{})
		}},
		{"IDX", "5709077a90595a45420142375b3b9c6d9859fbc6e1431e253d1d17fbe7bba9f7", func() (*Set, error) { return IDX(idx, write(t, "labels", idxText(8, []int{3}, 1, 2, 0)), Options{}) }},
		{"IDX without labels", "f63cb3087e180e78f5328b3a29e4f0610b309620ae9d95812a6b790f67b1b0bf", func() (*Set, error) { return IDX(idx, "", Options{}) }},
	} {
		s, err := tt.open()
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		d, err := s.Digest()
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%x", sha256.Sum256(d.encode())); got != tt.want {
			t.Errorf("%s: the digest hashes to %s, want %s", tt.name, got, tt.want)
		}
	}
}
