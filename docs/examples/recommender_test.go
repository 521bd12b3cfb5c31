package examples

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// Each user chooses among the items of one of 50 groups, so popularity says little. Four peers find the groups, and
// write the same file with rows as without.
func TestRecommender(t *testing.T) {
	t.Parallel()
	const users, items, groups = 3000, 1500, 50
	dir, random := t.TempDir(), rand.New(rand.NewPCG(1, 2))
	var table strings.Builder
	table.WriteString("user;item\r\n")
	for i := range 12 * users {
		fmt.Fprintf(&table, "u%d;\"film, no. %d\"\r\n", i%users, i%users%groups+groups*random.IntN(items/groups))
	}
	if err := os.WriteFile(filepath.Join(dir, "likes.csv"), []byte(table.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	ringrun, exe := build(t, "../..", "./cmd/ringrun"), build(t, ".", "./recommender")
	for _, mode := range []string{"always", "never"} {
		job := exec.Command(ringrun, "-n", "4", "-shares", "even", "-silence", "20s", "-sparse", mode, exe, "-epochs", "6", "-save", mode, "likes.csv")
		job.Dir = dir
		out, err := job.CombinedOutput()
		m := regexp.MustCompile(`3000 users .* 1500 items .* NDCG@10 (\S+), by popularity (\S+)`).FindSubmatch(out)
		if err != nil || m == nil {
			t.Fatalf("%v:\n%s", err, out)
		}
		learned, _ := strconv.ParseFloat(string(m[1]), 64)
		if popular, _ := strconv.ParseFloat(string(m[2]), 64); learned < 0.15 || popular > 0.02 { // any order within the group gives 0.22
			t.Errorf("-sparse %s: %s", mode, m[0])
		}
	}
	if read(t, filepath.Join(dir, "always")) != read(t, filepath.Join(dir, "never")) {
		t.Error("the model files differ")
	}
	f, err := safetensors.Open(filepath.Join(dir, "always"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var ids map[string][]string
	weights, err := safetensors.Elements[float32](f, "items.weight")
	if err != nil || json.Unmarshal([]byte(f.Metadata()["ids"]), &ids) != nil || len(weights) != 32*items || len(ids["items"]) != items || ids["users"][7] != "u7" {
		t.Errorf("%v: %d weights of %d items", err, len(weights), len(ids["items"]))
	}
}
