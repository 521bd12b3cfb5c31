package data

import (
	"slices"
	"strings"
	"testing"
)

// TestTwoReadings checks that such a table is refused, and that the option in the error selects each reading.
func TestTwoReadings(t *testing.T) {
	const (
		middle = "a,class,b\n1,x,2\n3,y,4\n"
		round  = "red,250\ngreen,17\nblue,93\n"
		times  = "at,b,label\n08:00,1,x\n09:30,2,y\n"
		mean   = "a,label\n1,x\n2,x\n7,mean\n"
		grades = "hours;class\n9;1,5\n4;2,5\n8;1,5\n"
		genes  = "gene,label\nA,x\na,y\n"
		arff   = "@relation r\n@attribute town string\n@attribute class {a,b}\n@data\nNew York,a\nUlm,b\n"
	)
	tryRules(t, []ruleCase{
		{text: middle, words: "which column is the label?|Options.Label"},
		{text: middle, o: Options{Label: "class"}, means: "a b/1 2 x/3 4 y"},
		{text: middle, o: Options{Label: "b"}, means: "a class=x class=y/1 1 0 2/3 0 1 4"},

		{text: round, words: "line 1: are red, 250 the names of columns, or a sample?|Options.Header"},
		{text: round, o: Options{Header: -1}, means: "2/250 red/17 green/93 blue"},
		{text: round, o: Options{Header: 1}, means: "250/17 green/93 blue"},

		{text: times, words: "line 2: column at|Options.Texts or Options.Without"},
		{text: times, o: Options{Texts: []string{"at"}}, means: "at=08:00 at=09:30 b/1 0 1 x/0 1 2 y"},
		{text: times, o: Options{Without: []string{"at"}}, means: "b/1 x/2 y"},

		{text: mean, words: "line 4|a total or a note, or a sample?|Options.Footer"},
		{text: mean, o: Options{Footer: -1}, means: "a/1 x/2 x/7 mean"},
		{text: mean, o: Options{Footer: 1}, means: "a/1 x/2 x"},

		{text: grades, words: "line 2|Options.Numbers|Options.Texts"},
		{text: grades, o: Options{Numbers: true}, means: "hours/9 1.5/4 2.5/8 1.5"},
		{text: grades, o: Options{Texts: []string{"class"}}, means: "hours/9 1,5/4 2,5/8 1,5"},

		{text: genes, words: "use one spelling|Options.Texts"},
		{text: genes, o: Options{Texts: []string{"gene"}}, means: "gene=A gene=a/1 0 x/0 1 y"},

		{text: "a,b,label\n1,1,x\n2,2,\"very\ngood\"\n", words: "is a quote left open?|Options.Texts"},
		{text: arff, words: "line 5|put a text that has spaces"},
		{text: arff, o: Options{Rules: 1}, means: "town=New York town=Ulm/1 0 a/0 1 b"},
	})
}

func TestNoBreakSpaceIsASpace(t *testing.T) {
	const clean = "home town,mass,label\nNew York,5 kg,very good\nNewark,1 200 kg,bad\nNew York,7 kg,very good\n"
	const want = "home town=New York home town=Newark mass/1 0 5 very good/0 1 1200 bad/1 0 7 very good"

	for _, space := range []string{"\u00a0", "\u202f"} {
		texts := []string{strings.ReplaceAll(clean, " ", space)}
		for i := range len(clean) {
			if clean[i] == ' ' {
				texts = append(texts, clean[:i]+space+clean[i+1:])
			}
		}
		for _, text := range texts {
			tryRules(t, []ruleCase{{text: text, means: want}, {text: text, o: Options{Texts: []string{"home town"}}, means: want}})
		}
	}

	columns, _, err := ReadIDs(write(t, "ids", "user,item\nAda L,1\nAda\u00a0L,2\n"), Options{}, "user", "item")
	if err != nil || !slices.Equal(columns[0].IDs, []string{"Ada L"}) {
		t.Errorf("the IDs are %v, error %v", columns, err)
	}
}

func TestUnknownCategoryIsRefused(t *testing.T) {
	for _, rules := range []int{firstRules, todaysRules} {
		train, err := open(t, "train", "town,age,label\nUlm,1,x\nBonn,2,y\n", Options{Rules: rules, Fill: true})
		if err != nil {
			t.Fatal(err)
		}

		const test = "town,age,label\nUlm,3,x\nKiel,4,y\n"
		const columns = "town=Bonn town=Ulm age"
		tryRules(t, []ruleCase{
			{text: test, o: Options{Like: train}, words: "line 3|town|Kiel|Options.AllowUnknown"},
			{text: test, o: Options{Like: train, AllowUnknown: true}, means: columns + "/0 1 3 x/0 0 4 y"},
			{text: "town,age,label\nUlm,3,x\n?,4,y\n", o: Options{Like: train}, means: columns + "/0 1 3 x/1 0 4 y"},
		})
	}
}

func TestAllowedCategoryIsADoubt(t *testing.T) {
	train, err := open(t, "train", "town,label\nUlm,x\nBonn,y\n", Options{})
	if err != nil {
		t.Fatal(err)
	}
	test, err := open(t, "test", "town,label\nUlm,x\nKiel,y\n", Options{Like: train, AllowUnknown: true})
	if err != nil {
		t.Fatal(err)
	}
	if doubts := test.Doubts(); train.Doubts() != nil || len(doubts) != 1 || !strings.Contains(doubts[0], "town has 1 × Kiel") {
		t.Errorf("the doubts are %q and %q", train.Doubts(), doubts)
	}
}

func TestBytesThatAreNotText(t *testing.T) {
	const remedy = "save the file as UTF-8, or set Options.Encoding"
	unmarked := "a\x00,\x00y\x00\n\x001\x00,\x00x\x00\n\x00"
	tryRules(t, []ruleCase{
		{text: "gr\xf6\xdfe,label\n1,x\n", words: "line 1 has|" + remedy},
		{text: "a,label\n" + strings.Repeat("1,x\n", 50_000) + "2,sch\xf6n\n", words: "line 50002 has|" + remedy},
		{text: "a,label\r1,x\r2,\xe9\r", o: Options{Rules: 1}, words: "line 3 has|" + remedy},
		{text: unmarked, words: "line 1 has|utf-16le"},
		{text: unmarked, o: Options{Encoding: "utf-16le"}, means: "a/1 x"},
	})
}
