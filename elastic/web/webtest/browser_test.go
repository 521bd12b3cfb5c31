package webtest

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// What a page complains about, in any way, is not missed.
func TestComplaints(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	b := Open(t)
	b.Go("data:text/html," + url.PathEscape(`<button>no</button><script>
		document.querySelector('button').onclick = e => e.target.textContent = 'yes'
		console.log('fine'); console.error('bad', 1); console.warn('odd')
		fetch('http://127.0.0.1:9/').catch(() => document.title = 'refused')
		throw new Error('thrown')
	</script>`))
	b.Until(`document.title === 'refused'`)
	b.Click("button")
	if text := b.Text(); text != "yes" {
		t.Errorf("after a click the page says %q", text)
	}
	all := b.Complaints()
	for _, want := range []string{"bad 1", "odd", "thrown", "ERR_"} {
		if !slices.ContainsFunc(all, func(s string) bool { return strings.Contains(s, want) }) {
			t.Errorf("%q is not among %q", want, all)
		}
	}
	if len(all) != 4 {
		t.Errorf("%d complaints: %q", len(all), all)
	}
}
