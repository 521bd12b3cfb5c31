package ranks

import (
	"slices"
	"testing"
)

func TestLocalRanks(t *testing.T) {
	for _, tt := range []struct {
		name        string
		devices     int
		slots, want []int
	}{
		{"the first worker was replaced", 0, []int{1, 2, 0}, []int{1, 2, 0}},
		{"a gap, with devices", 3, []int{1, 2}, []int{1, 2}},
		{"a gap, without devices", 0, []int{1, 2}, []int{0, 1}},
		{"two launchers", 4, []int{0, 1, 0, 1}, []int{0, 1, 2, 3}},
	} {
		members := []member{{Host: "other"}}
		for _, slot := range tt.slots {
			members = append(members, member{Host: "this", Slot: slot, Devices: tt.devices})
		}
		if got, _ := assignLocalRanks(members); !slices.Equal(got[1:], tt.want) {
			t.Errorf("%s: the slots %v have the local ranks %v, want %v", tt.name, tt.slots, got[1:], tt.want)
		}
	}
}
