package native

import (
	"reflect"
	"strings"
	"testing"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

//lint:file-ignore U1000 the fields are for reflection

// Types like Gorgonia's, each changed in one way that another version might be.
type (
	dualValue struct {
		gorgonia.Value
		d gorgonia.Value
	}
	adamwState struct{ expMA, expMASq, denom tensor.Tensor }

	sameDual  struct{ cache []*dualValue }
	sameAdamW struct {
		iter   float64
		states map[*gorgonia.Node]*adamwState
	}
	newField   struct{ schedule func() float64 }
	otherCache struct {
		cache []*struct{ m, v gorgonia.Value }
	}
	otherMap  struct{ states map[string]*adamwState }
	twoCaches struct{ cache, more []*dualValue }
)

func TestFieldsAreChecked(t *testing.T) {
	for _, tt := range []struct {
		solver any
		want   string // in the error; empty: accepted
	}{
		{&sameDual{}, ""},
		{&sameAdamW{}, ""},
		{&newField{}, "field schedule"},
		{&otherCache{}, "field cache"},
		{&otherMap{}, "field states"},
		{&twoCaches{}, "in more than one field"},
		{(*sameDual)(nil), "is nil"},
	} {
		_, err := open(reflect.ValueOf(tt.solver))
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%T: error %v, want %q", tt.solver, err, tt.want)
		}
	}
}
