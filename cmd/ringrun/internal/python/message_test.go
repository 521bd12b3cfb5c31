package python

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestAnswersHaveTheKeysOfThePythonTypes holds each class of answers.py to the struct of its name.
func TestAnswersHaveTheKeysOfThePythonTypes(t *testing.T) {
	source, err := os.ReadFile("../../../../elastic/pytorch/ringrun/core/answers.py")
	if err != nil {
		t.Fatal(err)
	}

	key := regexp.MustCompile(`(?m)^    (\w+): `)
	classes := map[string][]string{}
	for _, class := range strings.Split(string(source), "\nclass ")[1:] {
		name, _, _ := strings.Cut(strings.ToLower(class), "(")
		for _, match := range key.FindAllStringSubmatch(class, -1) {
			if match[1] != "payload" { // the script adds it
				classes[name] = append(classes[name], match[1])
			}
		}
	}

	for _, message := range []any{answer{}, options{}, notice{}, setNews{}, means{}, onHost{}, team{}, verdict{}} {
		kind := reflect.TypeOf(message)
		var want []string
		for _, field := range reflect.VisibleFields(kind) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			want = append(want, name)
		}

		if got := classes[strings.ToLower(kind.Name())]; !slices.Equal(got, want) {
			t.Errorf("%s has the keys %v in Python, and %v in Go", kind.Name(), got, want)
		}
	}
}
