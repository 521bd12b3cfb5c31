package data

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A ruleCase is a file, and the plain table that it means or the words of its error.
type ruleCase struct {
	text  string
	o     Options
	means string // with a header and the label last; "" if it is refused
	words string // of the error or of String, separated by |
}

func tryRules(t *testing.T, all []ruleCase) {
	t.Helper()
	for _, tt := range all {
		s, err := open(t, "table", tt.text, tt.o)
		if (err == nil) != (tt.means != "") {
			t.Errorf("%.200q: got %v, error %v; want %q", tt.text, s, err, tt.means+tt.words)
			continue
		}
		said := fmt.Sprint(err)
		if err == nil {
			said = s.String()
			if got := plain(s); got != tt.means {
				t.Errorf("%.200q: got %.200q, want %.200q; %v", tt.text, got, tt.means, s)
			}
		}
		for word := range strings.SplitSeq(tt.words, "|") {
			if !strings.Contains(said, word) {
				t.Errorf("%.200q: %s; want %q in it", tt.text, said, word)
			}
		}
	}
}

// plain writes a set as the names of X, and a line for each sample with its class or quantity.
func plain(s *Set) string {
	lines := []string{strings.Join(s.Columns(), " ")}
	x, y := make([]float32, s.Width()), make([]float32, s.Outputs())
	for i := range s.Len() {
		if err := s.Read(i, x, y); err != nil {
			return err.Error()
		}
		line := strings.Trim(fmt.Sprint(x), "[]")
		for j, v := range y {
			if s.classes == nil {
				line += fmt.Sprint(" ", v)
			} else if v == 1 {
				line += " " + s.classes[j]
			}
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "/")
}

func TestSeparator(t *testing.T) {
	tryRules(t, []ruleCase{
		{text: "price;label\n1,5;good\n2,25;bad\n", means: "price/1.5 good/2.25 bad", words: "separator ';'|decimal comma"},
		{text: "1,5\tgood\n2,25\tbad\n3,5\tgood\n", means: "1/1.5 good/2.25 bad/3.5 good"},
		{text: "Prices, 2026\nprice;label\n1,5;good\n2,25;bad\n", means: "price/1.5 good/2.25 bad", words: "header in line 2"},
		{text: "1,5 2,5 a\n3,5 4,5 a\n", means: "1 2/1.5 2.5 a/3.5 4.5 a"},
		{text: "a,\tlabel\n1,\tx\n", means: "a/1 x"},
		{text: "a\r,label\n1\r,x\n", means: "a/1 x"},
		{text: "a,label\r1,x\r2,y\r\n", means: "a/1 x/2 y"},
		{text: "18.0   8   307.0\t\"ford torino\"\n15.5   6   350.0\t\"ford torino\"\n", means: "1 2 3/18 8 307 ford torino/15.5 6 350 ford torino"},
		{text: "id,tags\n1,2;3\n2,5;6\n", words: `',' (["2" "5;6"]) or ';' (["2,5" "6"])|Options.Comma`},
		{text: "n,tags\n1,2;3\n2,5;6\n", o: Options{Comma: ','}, means: "n/1 2;3/2 5;6"},
		{text: strings.Repeat("# run 5\n", 4) + "a,label\n1,x\n", means: "a/1 x"},
		{text: "# my data\n1 2 x\n3 4 x\n", means: "1 2/1 2 x/3 4 x"},
		{text: "a:label\n1:x\n", o: Options{Comma: ':'}, means: "a/1 x"},
		{text: "price;label\n1,5;good\n2,5\n3,5;bad\n", words: "line 3: 1 fields"},
		{text: "1 1:0.5 2:0.1\n-1 1:0.25 2:3\n", o: Options{Label: "1"}, words: "LIBSVM"},
		{text: flowers, o: Options{Comma: '"'}, words: "Options.Comma"},
	})
}

func TestQuotes(t *testing.T) {
	long := "a,kind\n" + strings.Repeat("5,rosa\n", 50_000)
	tryRules(t, []ruleCase{
		{text: "a,b,kind\n5,1,rosa\n5,2,\"rosa\n6,3,setosa\n7,4,rosa\n", words: "line 3: a quote is left open"},
		{text: "a,note,kind\n5,\"ok\",x\n6,\"so,y\n7,\"ok\",x\n", o: Options{Without: []string{"note"}}, words: "line 3: a quote is left open"},
		{text: "a;kind\n1,5;\"rosa\n2,5;rosa\n3,5;iris\n", words: "line 2: a quote is left open"},
		{text: "\"a,kind\n5,rosa\n6,iris\n", words: "line 1: a quote is left open"},
		{text: long + "6,\"rosa\n7,iris\n", words: "line 50002: a quote is left open"},
		{text: "a,kind\n5,\"rosa\n6,iris\"\n7,rosa\n", words: "line 2|is a quote left open?|Options.Texts"},
		{text: "a,kind\n1,5\" disk\n2,\"big\" one\n3,\"a \"b\" c\"\n4,\"\"\"\"\n", means: `a/1 5" disk/2 "big" one/3 a "b" c/4 "`},
	})
}

func TestNumbers(t *testing.T) {
	tryRules(t, []ruleCase{
		{text: "a,b,label\n52.5,\"1,234\",x\n", means: "a b/52.5 1234 x"},
		{text: "a;b;label\n1,234;5;x\n", words: "is 1,234 the fraction|Options.Decimal"},
		{text: "a;b;label\n1,5;1.234;x\n", means: "a b/1.5 1234 x"},
		{text: "a;label\n1.234.567;x\n1.234;x\n", means: "a/1.234567e+06 x/1234 x"},
		{text: "a;b;label\n1,5;2.5;x\n", means: "a b/1.5 2.5 x", words: "decimal points and commas"},
		{text: "a;label\n1,5;1,0\n2;1\n", means: "a/1.5 1/2 1"},
		{text: "people\tlabel\n1.234\tx\n999\ty\n", words: "line 2: is 1.234 the fraction|Options.Decimal"},
		{text: "people\tlabel\n1.234\tx\n999\ty\n", o: Options{Decimal: ','}, means: "people/1234 x/999 y"},
		{text: "a,label\n\"1,400\",x\n", words: "line 2|1,400|Options.Decimal"},
		{text: "a;b;c;label\n1,5;2.5;1.234;x\n", words: "line 2|1.234|Options.Decimal"},
		{text: "a,sizes,label\n1.234,\"1,2\",x\n", words: "line 2|1.234|Options.Decimal"},
		{text: "a,label\n1.5,x\n.,y\n..,y\n", o: Options{Fill: true}, means: "a/1.5 x/1.5 y/1.5 y"},
		{text: "a,label\n1.5,x\n#DIV/0!,y\n", words: "line 3|not a number"},
		{text: flowers, o: Options{Decimal: ';'}, words: "Options.Decimal"},
	})
}

func TestUnits(t *testing.T) {
	tryRules(t, []ruleCase{
		{text: "price,label\n1200 kr,good\n900 kr,bad\n", means: "price/1200 good/900 bad", words: "price (kr)"},
		{text: "a;b;c;d;label\n12,5 %;-$5;1.200 €;5kg;x\n", means: "a b c d/12.5 -5 1200 5 x", words: "a (%), b ($), c (€), d (kg)"},
		{text: "term,purpose,grade\n36 months,car,A\n60 months,car,B\n", o: Options{Label: "grade"}, means: "term purpose=car/36 1 A/60 1 B"},
		{text: "a,b,label\n4WD,1 low,x\n2WD,2 high,y\n", means: "a=2WD a=4WD b=1 low b=2 high/0 1 1 0 x/1 0 0 1 y"},
		{text: "a,label\n5 kg,x\n6 kg,x\n500 g,y\n", words: `line 4: column a has "500 g", which has a different unit than kg`},
		{text: "a,label\n5,x\n6 kg,x\n", words: `line 3: column a has "6 kg", which has a different unit`},
		{text: "a,b,kind\ncm,kg,\n1,2,x\n3,4,y\n", means: "a b/1 2 x/3 4 y", words: "units in line 2"},
		{text: "age,kind\nten,rosa\n5,iris\n6,iris\n7,iris\n", words: `line 2: column age has "ten"`},
	})
}

func TestHeader(t *testing.T) {
	const rich = "5.4,5.5,rich\n1.2,1.3,poor\n5.1,5,rich\n"
	const means = "/5.4 5.5 rich/1.2 1.3 poor/5.1 5 rich"
	tryRules(t, []ruleCase{
		{text: "2019,2020,kind\n" + rich, means: "2019 2020" + means},
		{text: "2000,1990,kind\n" + rich, means: "2000 1990" + means},
		{text: "10,20,kind\n" + rich, means: "10 20" + means},
		{text: "400.5,402.3,kind\n" + rich, o: Options{Label: "kind"}, means: "400.5 402.3" + means},
		{text: "\"continent\",\"1952\",\"1957\"\nAsia,30.5,32\nAfrica,40.5,41\n", means: "1952 1957/30.5 32 Asia/40.5 41 Africa"},
		{text: ",1940,1945\nfood,22.2,44.5\nrent,10.5,15.5\n", o: Options{Label: "-"}, means: "1940 1945/22.2 44.5/10.5 15.5"},
		{text: "3,17,kind\n" + rich, words: "line 1: are 3, 17, kind the names of columns, or a sample?|Options.Header"},
		{text: "3,17,kind\n" + rich, o: Options{Header: 1}, means: "3 17" + means},
		{text: "3,17,kind\n" + rich, o: Options{Header: -1}, means: "1 2/3 17 kind" + means, words: "no header"},
		{text: "5.5,1.5,y\n" + rich, means: "1 2/5.5 1.5 y" + means},
		{text: "5.1,abc,rosa\n" + rich, words: "line 1|Options.Header"},
		{text: "5.1,1.4\n" + rich, words: "line 1: 2 fields"},
		{text: "a,b\n1,2,3,x\n4,5,6,x\n", o: Options{Label: "b"}, words: "line 1"},
		{text: "Sales of 2026, by town\n\nage,kind\n5,x\n6,y\n", means: "age/5 x/6 y", words: "header in line 3"},
		{text: "Rows:,2\nBy:,Ann\n\nage,label\n5,x\n6,y\n", means: "age/5 x/6 y"},
		{text: "2000,house\n1500,flat\n1400,loft\n", words: "line 1|Options.Header"},
		{text: "10,20,small\n30,45,big\n35,50,big\n", words: "line 1|Options.Header"},
		{text: "0,1\n0.35,-1.2\n0.82,0.4\n", o: Options{Label: "2", Numbers: true}, words: "line 1|Options.Header"},
		{text: "0,1\n1,3\n2,5\n", o: Options{Label: "2", Numbers: true}, means: "1/0 1/1 3/2 5"},
		{text: "a,label\n1,5,x\n3,2,y\n", words: "line 1: the header has 2 fields, but the rows have 3"},
		{text: "color,kind\n\nred,a\nblue,b\nblue,b\nblue,c\n", o: Options{Label: "2"}, means: "color=blue color=red/0 1 a/1 0 b/1 0 b/1 0 c"},
		{text: "cat,,\ndog,1,2\ncat,3,4\n", o: Options{Fill: true}, means: "2 3/2 3 cat/1 2 dog/3 4 cat"},
		{text: ",a,b,kind\n0,1,2,x\n1,5,7,y\n2,6,9,z\n", means: "a b/1 2 x/5 7 y/6 9 z"},
		{text: "a, b, c, kind\n0,1,2,x\n9,5,7,y\n4,6,9,z\n", words: "line 2|Options.Header"},
		{text: "size,,\na,b,kind\n" + rich, means: "a b" + means},
		{text: "1,2,3\n4,5,6\n\na,b,kind\n" + rich, o: Options{Header: 4}, means: "a b" + means},
		{text: "569,30,malignant\n1,2,3,4,x\n5,6,7,8,x\n", means: "1 2 3 4/1 2 3 4 x/5 6 7 8 x", words: "samples from line 2"},
		{text: "cap,odor,label\nx,a,p\nb,a,e\ncap,odor,label\nx,n,p\n", words: "line 4: the header is repeated"},
		{text: "cap,odor,kind\nx,a,p\nb,a,e\n\ufeffcap,odor,kind\nx,n,p\n", o: Options{Label: "3"}, words: "line 4: the header is repeated"},
	})
}

func TestIndexAndLabel(t *testing.T) {
	const rows, means = "17,1,x\n3,2,y\n99,3,x\n", "a/1 x/2 y/3 x"
	tryRules(t, []ruleCase{
		{text: ",a,kind\n" + rows, means: means, words: "left out: column 1"},
		{text: "Unnamed: 0,a,kind\n" + rows, means: means},
		{text: "Id,a,kind\n" + rows, means: means, words: "left out: Id"},
		{text: "acid,a,kind\n" + rows, means: "acid a/17 1 x/3 2 y/99 3 x"},
		{text: ",a,kind\nMazda,1,x\nFiat,2,y\nVolvo,3,x\n", means: means},
		{text: ",cap,label\n0,x,p\n1,b,e\n", means: "cap=b cap=x/0 1 p/1 0 e"},
		{text: "x,y,z\n1,2,3\n4,5,6\n", words: "Options.Label"},
		{text: "kind,x,y\np,1,2.5\nq,4,5\n", means: "x y/1 2.5 p/4 5 q"},
		{text: "kind,x,y\np,1,2.5\nq,4,5\n", o: Options{Numbers: true}, means: "kind=p kind=q x/1 0 1 2.5/0 1 4 5"},
		{text: "kind,x,y\np,1,0\nq,4,1\n", words: "Options.Label to one of kind, x, y"},
		{text: "x,y\n1,2\n4,5\n", means: "x/1 2/4 5"},
		{text: "survived,class,age\n0,First,20\n1,Third,30\n", words: "Options.Label"},
	})
}

func TestTotal(t *testing.T) {
	const sales = "kind,sales,cost\na,10,2\nb,20,8\na,25,10\na,5,2\n"
	const means = "sales cost/10 2 a/20 8 b/25 10 a/5 2 a"
	tryRules(t, []ruleCase{
		{text: sales + "Total,61,22\n", words: "line 6: is Total, 61, 22 a total or a note, or a sample?|Options.Footer"},
		{text: sales + "Yhteensä,60,22\n", words: "line 6|a total"},
		{text: sales + "Total,60,22\nSource: ours\n", o: Options{Footer: 1}, words: "line 6|Options.Footer to 2"},
		{text: sales + "Source: ours,,\n", o: Options{Fill: true}, words: "line 6|Options.Footer to 1"},
		{text: sales + "Total,60,22\n,,\nSource: ours\n\n", o: Options{Footer: 2}, means: means},
		{text: sales + "Total,60,22\n", o: Options{Footer: -1}, means: means + "/60 22 Total"},
		{text: sales, o: Options{Footer: 9}, words: "no samples|Options.Footer"},
		{text: sales + "b,60,22\n", means: means + "/60 22 b"},
		{text: sales + "Source: ours\n", words: "line 6: 1 fields|Options.Footer"},
	})
}

func TestSpellings(t *testing.T) {
	const flowers = "a,label\n1,setosa\n2,setosa\n3,setosa\n4,Setosa\n5,Setosa\n"
	tryRules(t, []ruleCase{
		{text: flowers, words: `line 5: column label has "Setosa", and elsewhere "setosa"|Options.Texts`},
		{text: flowers, o: Options{Texts: []string{"label"}}, means: "a/1 setosa/2 setosa/3 setosa/4 Setosa/5 Setosa"},
		{text: "a,label\nyes,0\nYes,1\nyes,1\n", words: `line 3: column a has "Yes"`},
		{text: "zip,label\n01234,x\n1234,y\n", o: Options{Texts: []string{"zip"}}, means: "zip=01234 zip=1234/1 0 x/0 1 y"},
		{text: "gr\xf6\xdfe,klasse\n1,x\n", o: Options{Columns: []string{"größe"}}, words: "line 1 has bytes|Options.Encoding"},
		{text: "gr\xf6\xdfe,klasse\n1,sch\xf6n\n", o: Options{Encoding: "latin1"}, means: "größe/1 schön"},
		{text: "a,label\n1,sch\xf6n\n", words: "line 2 has bytes|Options.Encoding"},
		{text: flowers, o: Options{Encoding: "ansi"}, words: "Options.Encoding|windows-1252"},
	})
	train, err := open(t, "train", "sex,zip,mass,label\nmale,01234,5 kg,a\nfemale,99,6 kg,b\n", Options{Texts: []string{"zip"}})
	if err != nil {
		t.Fatal(err)
	}
	const columns = "sex=female sex=male zip=99 zip=01234 mass"
	tryRules(t, []ruleCase{
		{text: "SEX;zip;mass;label\nMale;1234;7 kg;A\nFEMALE.;7;8 kg;b\n", o: Options{Like: train, AllowUnknown: true}, means: columns + "/0 1 0 1 7 a/1 0 0 0 8 b", words: "zip (unknown: 1 × 7)"},
		{text: "sex,zip,mass\nmale,99,700 g\n", o: Options{Like: train}, words: "line 2|a different unit than kg"},
	})
}

// TestSavedUnlike: a file to test with may be saved in another way than that to train with.
func TestSavedUnlike(t *testing.T) {
	like := func(text string, o Options) Options {
		s, err := open(t, "train", text, o)
		if err != nil {
			t.Fatal(err)
		}
		return Options{Like: s}
	}
	german, texts := like("a;label\n1,5;x\n3,5;average\n", Options{Footer: -1}), like("r,x\nr,y\nq,x\n", Options{Label: "2"})
	tryRules(t, []ruleCase{
		{text: "a,label\n1.25,x\n2,average\n", o: german, means: "a/1.25 x/2 average"},
		{text: "a;label\n1.234;x\n", o: german, means: "a/1234 x"},
		{text: "q,x\nr,y\nr,y\n", o: texts, means: "1=q 1=r/1 0 x/0 1 y/0 1 y"},
		{text: "q,r,x\n", o: texts, words: "3 columns|2 without names"},
		{text: "2020,2019\n1,2\n", o: like("2019,2020,kind\n1,2,x\n", Options{Label: "kind"}), means: "2019 2020/2 1"},
	})
}

func TestARFF(t *testing.T) {
	const head = "% it's from Weka\n@relation 'a b'\n@attribute 'the city' {'New York, NY',Ulm}\n@attribute n real % years\n@attribute class{\"x\",\"y\"}\n@data\n"
	const columns = "the city=New York, NY the city=Ulm n"
	tryRules(t, []ruleCase{
		{text: head + "'New York, NY',85,x\n% next ones, from, y\nUlm\t3\t'y' % a remark\n\"Ulm\" , 4,\"y\"\n", means: columns + "/1 0 85 x/0 1 3 y/0 1 4 y", words: "ARFF"},
		{text: head + `'it\'s',1,x` + "\nUlm,?,y\n", o: Options{Fill: true}, means: "the city=Ulm the city=it's n/0 1 1 x/1 0 1 y"},
		{text: head + "Ulm,1,x\nUlm,2,y,{5}\n", words: "line 8|weight"},
		{text: head + "Ulm,1,x\n'Ulm,2,y\n", words: "line 8|quote"},
		{text: head, words: "no samples"},
		{text: strings.Repeat("% a long description of the data set\n", 3000) + head + "Ulm,1,x\n", means: "the city=Ulm n/1 1 x", words: "ARFF"},
		{text: head + "Ulm,1,x\nUlm,2,y\n", o: Options{Footer: 1}, words: "JSON or ARFF|Options.Footer"},
	})
}

func TestJSON(t *testing.T) {
	const array = `[{"a":1,"label":"p"},{"a":2,"label":"q"}]`
	late := strings.Repeat(`{"a":1,"label":"p"}`+"\n", 1200) + `{"a":1,"b":"red","label":"p"}` + "\n"
	tryRules(t, []ruleCase{
		{text: array + "\n" + array, means: "a/1 p/2 q/1 p/2 q", words: "JSON"},
		{text: array[:len(array)-1], words: "cut off"},
		{text: array[:len(array)-1] + ",5]", words: "line 1: 5 has a different JSON type"},
		{text: `[[1,2],[0,1]]` + "\n" + `[[3,4],[1,0]]`, o: Options{Label: "-"}, words: "line 2"},
		{text: `{"a":1,"label":"p"}` + "\n" + `{"a":2,"lab`, words: "line 2|cut off"},
		{text: late, words: "line 1: column b has no value|Options.Fill"},
		{text: late, o: Options{Fill: true}, means: "a b=red" + strings.Repeat("/1 0 p", 1200) + "/1 1 p"},
		{text: late, o: Options{Without: []string{"b"}}, means: "a" + strings.Repeat("/1 p", 1201), words: "left out: b"},
		{text: `{"a\u00e4":"1,5","label":"\"p\""}`, means: `aä/1.5 "p"`},
		{text: `{"data":[[1,2],[3,4]],"target":[0,1],"name":"t"}`, words: "one object"},
		{text: `{"a":` + strings.Repeat("[", maxRecord-100) + "]", words: "line 1|depth"},
		{text: array, o: Options{Header: 1}, words: "JSON or ARFF|Options.Header"},
		{text: "[cm],label\n1,p\n", means: "[cm]/1 p"},
	})
}

// TestDigits: numbers that float32 cannot tell apart are scaled first, also in a set that is like another.
func TestDigits(t *testing.T) {
	const text = "time,day,label\n1700000000,20240103,a\n1700000020,?,b\n1700000040,20240105,a\n"
	train, err := open(t, "train", text, Options{Scale: Unit, Fill: true})
	if err != nil {
		t.Fatal(err)
	}
	tryRules(t, []ruleCase{
		{text: text, o: Options{Scale: Unit, Fill: true}, means: "time day/0 0 a/0.5 0.5 b/1 1 a"},
		{text: text, o: Options{Scale: Standard, Columns: []string{"time"}}, means: "time/-1.2247449 a/0 b/1.2247449 a"},
		{text: "time,day\n1700000010,20240107\n", o: Options{Like: train}, means: "time day/0.25 2"},
	})
	// The float64 of this number is halfway between two float32.
	if n, _ := parseNumber("-0.0948583371937275", 0); float32(n.x) != -0.0948583371937275 {
		t.Errorf("rounded twice, to %v", float32(n.x))
	}
}

func TestString(t *testing.T) {
	s, err := open(t, "t.csv", "Flowers\n;sepal;color;note;kind\n0;5,1 cm;red;a;rosa\n1;4,9 cm;blue;b;iris\n2;5 cm;red;c;rosa\n", Options{Label: "kind", Without: []string{"note"}})
	if err != nil {
		t.Fatal(err)
	}
	const want = "3 samples, separator ';', header in line 2, decimal comma; label kind: 1 × iris, 2 × rosa; columns: sepal (cm), color (2 texts); left out: column 1, note"
	train, _ := s.Split(3)
	if s.String() != s.name+": "+want || train.String() != s.name+": 2 of "+want {
		t.Errorf("got\n%v\n%v\nwant\n%s", s, train, want)
	}
}

// TestFiles: ~ is the home folder, and gzip files may be joined and padded with zeros.
func TestFiles(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("USERPROFILE", home)
	var b bytes.Buffer
	for _, part := range []string{flowers[:30], flowers[30:]} {
		zip := gzip.NewWriter(&b)
		fmt.Fprint(zip, part)
		zip.Close()
	}
	if err := os.WriteFile(filepath.Join(home, "t.gz"), append(b.Bytes(), make([]byte, 100_000)...), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := Open("~/t.gz", Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := say(s); got != flowersSay {
		t.Errorf("got\n%swant\n%s", got, flowersSay)
	}
}

// TestMemory: a further row costs less than 4 bytes, garbage included.
func TestMemory(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if testing.Short() {
		t.Skip("under the race detector, pools drop their buffers at random")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would empty them
	for _, line := range []string{"5.25,17,green,yes\n", "5.25,17,Red,Yes\n", `{"a":5.25,"b":[1,2],"color":"green","label":"yes"}` + "\n"} {
		allocated := func(rows int) float64 {
			path, least := write(t, "table", strings.Repeat(line, rows)), math.Inf(1)
			for range 3 { // the first fills them
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				s, err := Open(path, Options{Label: "4"})
				if err != nil {
					t.Fatal(err)
				}
				runtime.ReadMemStats(&after)
				s.Close()
				least = min(least, float64(after.TotalAlloc-before.TotalAlloc))
			}
			return least
		}
		if each := (allocated(300_000) - allocated(30_000)) / 270_000; each > 4 {
			t.Errorf("%q: %.1f bytes a row", line, each)
		}
	}
}
