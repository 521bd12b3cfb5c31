// Recommender factorises a table of user,item pairs by Bayesian personalised ranking (Rendle et al., 2009).
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

const width, batch, rate, l2 = 32, 1024, 0.1, 0.02 // numbers in a row; pairs in a step; of AdaGrad; weight decay

// A table has a row for each user, or for each item.
type table struct {
	name                       string
	weights, gradient, squares []float32
}

func newTable(t *loop.Trainer, name string, rows int) *table {
	m := &table{name, make([]float32, rows*width), make([]float32, rows*width), make([]float32, rows*width)}
	random := rand.New(rand.NewPCG(uint64(name[0]), 1))
	for i := range m.weights {
		m.weights[i] = float32(random.NormFloat64() / 20)
	}
	t.Param(name, m.weights, m.gradient, rows, width)
	t.Keep(name+" squares", m.squares)
	return m
}

func row(x []float32, i int) []float32 { return x[i*width:][:width] }

func dot(a, b []float32) (sum float32) {
	for k := range a {
		sum += a[k] * b[k]
	}
	return sum
}

// update is AdaGrad on the rows that any peer has touched. The square is rounded, so all processors agree.
func (m *table) update(t *loop.Trainer) {
	for _, i := range t.Touched(m.name) {
		w, squares := row(m.weights, i), row(m.squares, i)
		for k, g := range row(m.gradient, i) {
			squares[k] += float32(g * g)
			w[k] -= rate * g / float32(math.Sqrt(float64(squares[k]))+1e-10)
		}
	}
}

// backward adds the gradient of -log σ(user·good - user·other): a user likes a chosen item more than a random one.
func backward(t *loop.Trainer, users, items *table, user, good, other int) {
	u, g, o := row(users.weights, user), row(items.weights, good), row(items.weights, other)
	du, dg, do := row(users.gradient, user), row(items.gradient, good), row(items.gradient, other)
	miss := float32(1 / (1 + math.Exp(float64(dot(u, g)-dot(u, o)))))
	for k := range u {
		du[k] += l2*u[k] - miss*(g[k]-o[k])
		dg[k] += l2*g[k] - miss*u[k]
		do[k] += l2*o[k] + miss*u[k]
	}
	t.Rows(users.name, []int{user})
	t.Rows(items.name, []int{good, other})
}

// ndcg returns NDCG@10 of up to 2,000 held-out pairs, each ranked among the items that its user has not chosen.
func ndcg(test [][2]int, chosen map[[2]int]bool, items int, score func(user, item int) float32) (mean float64) {
	for i, n := 0, min(len(test), 2000); i < n; i++ {
		p, rank := test[i*len(test)/n], 1
		for item, own := 0, score(p[0], p[1]); item < items && rank <= 10; item++ {
			if !(score(p[0], item) < own) && !chosen[[2]int{p[0], item}] {
				rank++
			}
		}
		if rank <= 10 {
			mean += 1 / math.Log2(float64(rank+1)) / float64(n)
		}
	}
	return mean
}

func main() {
	log.SetFlags(0)
	var o data.Options
	epochs, file := flag.Int("epochs", 20, "passes through the table"), flag.String("save", "recommender.safetensors", "write the model to `FILE`")
	flag.Func("columns", "the `NAMES` of the columns user,item (default: so named, or the first two)", func(s string) error { o.Columns = strings.Split(s, ","); return nil })
	comma := flag.String("comma", "", "the `CHARACTER` between fields, if it is unusual")
	flag.IntVar(&o.Header, "header", 0, "the `LINE` with the names of the columns, or -1, if that is not clear")
	if flag.Parse(); flag.NArg() != 1 || *epochs < 1 || len([]rune(*comma)) > 1 {
		log.Fatal("usage: recommender [-epochs N] [-comma ONE-CHARACTER] [options] FILE, a table of user,item; -h lists the options")
	}
	o.Comma = []rune(*comma + "\x00")[0]
	ids, digest, err := data.ReadIDs(flag.Arg(0), o, "user", "item")
	check(err)
	nUsers, nItems := len(ids[0].IDs), len(ids[1].IDs)
	var train, test [][2]int // the last new item of each user who has several is held out
	chosen, ofUser, popular := map[[2]int]bool{}, make([][]int, nUsers), make([]float32, nItems)
	for i, user := range ids[0].Rows {
		if p := [2]int{user, ids[1].Rows[i]}; !chosen[p] {
			chosen[p], ofUser[user] = true, append(ofUser[user], p[1])
		}
	}
	for user, all := range ofUser {
		for i, item := range all {
			if i > 0 && i == len(all)-1 {
				test = append(test, [2]int{user, item})
			} else {
				train, popular[item] = append(train, [2]int{user, item}), popular[item]+1
			}
		}
	}
	t, err := loop.Join(context.Background())
	check(err)
	digest.Compare(t.Group())
	users, items := newTable(t, "users", nUsers), newTable(t, "items", nItems)
	for shard := range t.Shards(elastic.Samples{Count: len(train), Batch: batch, Epochs: *epochs}) {
		for _, i := range shard.Samples { // the random item is the same whichever peer has the pair
			backward(t, users, items, train[i][0], train[i][1], int(rand.NewPCG(uint64(shard.Epoch), uint64(i)).Uint64()%uint64(nItems)))
		}
		if t.Step() {
			users.update(t)
			items.update(t)
		}
	}
	wrote := false
	check(t.Group().Save(context.Background(), func() error {
		names, _ := json.Marshal(map[string][]string{"users": ids[0].IDs, "items": ids[1].IDs}) // strings cannot fail
		wrote = true
		return safetensors.WriteFile(*file, map[string]string{"format": "pt", "ids": string(names)},
			safetensors.Of("users.weight", users.weights, nUsers, width), safetensors.Of("items.weight", items.weights, nItems, width))
	}))
	if check(t.Close()); wrote {
		learned := func(user, item int) float32 { return dot(row(users.weights, user), row(items.weights, item)) }
		fmt.Printf("%d users (column %s), %d items (column %s), %d pairs, %d held out: NDCG@10 %.4f, by popularity %.4f\n", nUsers, ids[0].Name, nItems, ids[1].Name,
			len(chosen), len(test), ndcg(test, chosen, nItems, learned), ndcg(test, chosen, nItems, func(_, item int) float32 { return popular[item] }))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(strings.NewReplacer("Options.Columns", "-columns", "Options.Comma", "-comma", "Options.Header", "-header").Replace(err.Error()))
	}
}
