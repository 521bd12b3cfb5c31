package data

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const passengers = `Id,Survived,Sex,Age,Deck,Fare
1,0,male,20,,7.25
2,1,female,,B,70
3,1,,40,?,8
4,0,male,30,NA,-
`

// TestFill: what is missing is refused, or it becomes what the table says otherwise.
func TestFill(t *testing.T) {
	const json = `{"Id":1,"Survived":0,"Sex":"male","Age":20,"Deck":null,"Fare":7.25}
{"Id":2,"Survived":1,"Sex":"female","Deck":"B","Fare":70}
{"Id":3,"Survived":1,"Age":40,"Fare":8}
{"Id":4,"Survived":0,"Sex":"male","Age":30}`
	for _, tt := range []struct {
		text, want string
		scale      Scale
	}{
		{passengers, "[5] [0 1]\n[0 1 20 0 7.25] [1 0]\n[1 0 30 1 70] [0 1]\n[0 1 40 0 8] [0 1]\n[0 1 30 0 28.416666] [1 0]\n", Plain},
		{json, "[5] [0 1]\n[0 1 20 0 7.25] [1 0]\n[1 0 30 1 70] [0 1]\n[0 1 40 0 8] [0 1]\n[0 1 30 0 28.416666] [1 0]\n", Plain},
		{passengers, "[5] [0 1]\n[0 1 0 0 0] [1 0]\n[1 0 0.5 1 1] [0 1]\n[0 1 1 0 0.011952192] [0 1]\n[0 1 0.5 0 0.33731738] [1 0]\n", Unit},
	} {
		if _, err := open(t, "table", tt.text, Options{Label: "Survived"}); err == nil || !strings.Contains(err.Error(), "table: line ") || !strings.Contains(err.Error(), "column Deck has no value: set Options.Fill") {
			t.Errorf("%.20q without Fill: %v", tt.text, err)
		}
		s, err := open(t, "table", tt.text, Options{Label: "Survived", Fill: true, Scale: tt.scale})
		if err != nil {
			t.Errorf("%.20q: %v", tt.text, err)
			continue
		}
		if got := say(s); got != tt.want {
			t.Errorf("%.20q: got\n%swant\n%s", tt.text, got, tt.want)
		}
		if got, want := s.Columns(), []string{"Sex=female", "Sex=male", "Age", "Deck=B", "Fare"}; !slices.Equal(got, want) {
			t.Errorf("columns %q, want %q", got, want)
		}
	}
	if _, err := open(t, "table", strings.Replace(passengers, "4,0,", "4,,", 1), Options{Label: "Survived", Fill: true}); err == nil || !strings.Contains(err.Error(), "line 5: the label, column Survived, has no value") {
		t.Errorf("a label that is missing: %v", err)
	}
}

// TestFillLike: a file to test with gets the values of that to train with, and none of its texts
// that the other has not.
func TestFillLike(t *testing.T) {
	const test = "Deck,Fare,Sex,Age\nC,,none,\n,1,female,2\n"
	train, err := open(t, "train", passengers, Options{Label: "Survived", Fill: true})
	if err != nil {
		t.Fatal(err)
	}
	s, err := open(t, "test", test, Options{Like: train, AllowUnknown: true})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := say(s), "[5] [0 1]\n[0 0 30 0 28.416666] [0 0]\n[1 0 2 0 1] [0 0]\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if train, err = open(t, "train", passengers, Options{Label: "Survived", Columns: []string{"Id"}}); err != nil {
		t.Fatal(err)
	}
	if _, err = open(t, "test", "Id\n1\n?\n", Options{Like: train}); err == nil || !strings.Contains(err.Error(), "line 3: column Id has no value") || !strings.Contains(err.Error(), "Options.Fill for "+train.name) {
		t.Errorf("a missing value, and none in the other: %v", err)
	}
}

// TestTexts: columns of texts, and what is left out.
func TestTexts(t *testing.T) {
	var names strings.Builder
	names.WriteString("Name,Zip,Ticket,City,Room,Y\n")
	for i := range 300 {
		ticket := fmt.Sprint(1000 + i)
		if i%4 == 0 {
			ticket = "PC " + ticket
		}
		fmt.Fprintf(&names, "\"Doe, J. %d\",%d,%s,%s,%d,%d\n", i, 10+i%3, ticket, []string{"Rome", "Bari"}[i%2], 200+i%250, i%2)
	}
	without := []string{"Name", "Ticket", "Room"}
	for _, tt := range []struct {
		o    Options
		want []string // columns, or parts of the error
	}{
		{Options{}, []string{"200", `Name ("Doe, J. 0", …), Ticket ("PC 1000", …). `, "Options.Without"}},
		{Options{Without: without}, []string{"Zip", "City=Bari", "City=Rome"}},
		{Options{Without: without, Texts: []string{"zip"}}, []string{"Zip=10", "Zip=11", "Zip=12", "City=Bari", "City=Rome"}},
		{Options{Columns: []string{"City", "Zip"}, Without: []string{"Zip"}}, []string{"City=Bari", "City=Rome"}},
		{Options{Columns: []string{"Room"}, Texts: []string{"Room"}}, []string{`categories: Room ("200", …). `}},
		{Options{Without: []string{"Nam"}}, []string{"Options.Without", `"Nam"`, "Name, Zip"}},
		{Options{Texts: []string{"Nam"}}, []string{"Options.Texts", `"Nam"`, "Name, Zip"}},
	} {
		s, err := open(t, "table", names.String(), tt.o)
		if err == nil {
			if got := s.Columns(); !slices.Equal(got, tt.want) {
				t.Errorf("%+v: columns %q, want %q", tt.o, got, tt.want)
			}
			continue
		}
		for _, part := range tt.want {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("%+v: %v; want %q in it", tt.o, err, part)
			}
		}
	}
}

// TestNoTexts: what is a number that somebody has to correct is not taken for a name without a word.
func TestNoTexts(t *testing.T) {
	for _, text := range []string{"2024-05-01", "1/5/2024", "Jan 5, 2024", "00:05:10", `="5.1"`, "'5.1'", "(5)", `{"a":1}`, `["a"]`} {
		_, err := open(t, "table", fmt.Sprintf("a;b;label\n%s;1;0\n%[1]s;1;1\n", text), Options{})
		if err == nil || !strings.Contains(err.Error(), "line 2: column a has") {
			t.Errorf("%s: %v", text, err)
		}
	}
	s, err := open(t, "table", "a,b,label\n18-24,<5,0\n65+,1 to 5,1\n", Options{})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := s.Columns(), []string{"a=18-24", "a=65+", "b=1 to 5", "b=<5"}; !slices.Equal(got, want) {
		t.Errorf("columns %q, want %q", got, want)
	}
}
