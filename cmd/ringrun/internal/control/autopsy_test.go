package control

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// What a host sends is files of a folder, or an error; a login shell may say more.
func TestUnpackBoxes(t *testing.T) {
	for _, tt := range []struct {
		said string
		want error
	}{
		{"welcome\n" + remote.Marker + "file 2 x.box\nab\n" + remote.Marker + "file 0 y.end\n\n" + remote.Marker + "end\n", nil},
		{remote.Marker + "none\n", errNoBoxes},
		{"", errCutBoxes},
		{remote.Marker + "file 2 x.box\na", errCutBoxes},
		{remote.Marker + "file 2 x.box\nab\n", errCutBoxes},
		{remote.Marker + "file 2 ../x.box\nab\n" + remote.Marker + "end\n", errCutBoxes},
		{remote.Marker + "file 2 ..\nab\n" + remote.Marker + "end\n", errCutBoxes},
		{remote.Marker + "file 99999999 x.box\nab\n" + remote.Marker + "end\n", errCutBoxes},
		{remote.Marker + "file -1 x.box\n" + remote.Marker + "end\n", errCutBoxes},
	} {
		dir := t.TempDir()
		if err := unpackBoxes(strings.NewReader(tt.said), dir); !errors.Is(err, tt.want) {
			t.Errorf("%q: %v, want %v", tt.said, err, tt.want)
		}
		if b, err := os.ReadFile(filepath.Join(dir, "x.box")); tt.want == nil && (err != nil || string(b) != "ab") {
			t.Errorf("%q: %q, %v", tt.said, b, err)
		}
	}
}
