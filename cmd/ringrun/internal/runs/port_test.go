package runs

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A record is private, belongs to one command at one port, and counts only when its launcher has ended.
func TestPortRecord(t *testing.T) {
	recs := Records{Dirs: []string{filepath.Join(t.TempDir(), "runs")}}
	file := recs.PortFile(7946, []string{"prog", "-lr", "1"})
	rec := PortRecord{Secret: []byte("sixteen bytes or more"), Others: []string{"lab"}, View: 7, Own: []string{"p0-1"}, Launcher: proc.Identify(os.Getpid())}
	for _, ended := range []bool{false, true} {
		if ended {
			rec.Launcher = proc.Process{}
		}
		if err := file.Write(rec); err != nil {
			t.Fatal(err)
		}
		got, ok := file.Read()
		if got.Boot = ""; ok != ended || !reflect.DeepEqual(got, rec) {
			t.Errorf("its launcher has ended: %v; read %+v, %v", ended, got, ok)
		}
	}
	if st, err := os.Stat(filepath.Join(recs.Dirs[0], file.name)); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v; want a private file", st, err)
	}
	for _, other := range []PortFile{recs.PortFile(7947, []string{"prog", "-lr", "1"}), recs.PortFile(7946, []string{"prog", "-lr 1"})} {
		if _, ok := other.Read(); ok {
			t.Errorf("%s has the record of %s", other.name, file.name)
		}
	}
	for _, secret := range []string{"the secret of another run", string(rec.Secret)} {
		(&Client{Credential: Credential{Secret: []byte(secret)}, recs: recs}).ForgetRun()
		if _, left := file.Read(); left == (secret == string(rec.Secret)) {
			t.Errorf("run %q has ended, and the record is left: %v", secret, left)
		}
	}
}
