package data

import "testing"

// TestDoubts checks that a table with two readings is read as the first rules read it, and that the description names
// the doubt and the option.
func TestDoubts(t *testing.T) {
	const arff = "@relation r\n@attribute town string\n@attribute class {a,b}\n@data\n"
	tryRules(t, []ruleCase{
		{text: "a,class,b\n1,x,2\n3,y,4\n", means: "a b/1 2 x/3 4 y", words: "in doubt: column class is assumed to be the label|Options.Label"},
		{text: "red,250\ngreen,17\nblue,93\n", means: "2/250 red/17 green/93 blue", words: "in doubt: line 1 is assumed to be a sample|Options.Header"},
		{text: "a,label\n'3',x\n'4',y\n", means: "a='3' a='4'/1 0 x/0 1 y", words: "in doubt: each spelling is treated as a separate category in a"},
		{text: "at,label\n08:00,x\n09:30,y\n", means: "at=08:00 at=09:30/1 0 x/0 1 y", words: "in doubt|Options.Texts"},
		{text: "a,label\n1,x\n2,x\n7,mean\n", means: "a/1 x/2 x/7 mean", words: "in doubt: the last line is assumed to be a sample|Options.Footer"},
		{text: "a,b,label\n1,1,x\n2,2,\"very\ngood\"\n", means: "a b/1 1 x/2 2 very\ngood", words: "in doubt"},
		{text: "hours;class\n9;1,5\n4;2,5\n8;1,5\n", means: "hours/9 1,5/4 2,5/8 1,5", words: "in doubt|Options.Numbers"},
		{text: arff + "New York,a\nUlm,b\n", means: "town=New York town=Ulm/1 0 a/0 1 b", words: "in doubt: read by -table-rules 1"},
		{
			text:  "size\tclass\tgene\n1.234\tx\ta\n2.500\ty\tA\n",
			means: "size gene=A gene=a/1.234 0 1 x/2.5 1 0 y", words: "to be the label|decimal sign|category in gene",
		},

		// An option leaves no doubt.
		{text: "a,class,b\n1,x,2\n3,y,4\n", o: Options{Label: "b"}, means: "a class=x class=y/1 1 0 2/3 0 1 4", words: "left out: nothing"},

		// The first rules refuse these too.
		{text: "a,b\n1,2\n3,4\n", words: "which column is the label?"},
		{text: "a,label\n1,setosa\n2,setosa\n3,Setosa\n", words: "use one spelling"},

		// They misread these, and a doubt must not hide that.
		{text: "a,class,b\n1,x,2\n3,y,4\n4,Total,6\n", words: "line 4|a total"},
		{text: "a,class,b\n1,x,2\n3,y,\"4\n5,x,6\n", words: "a quote is left open"},
	})
}
