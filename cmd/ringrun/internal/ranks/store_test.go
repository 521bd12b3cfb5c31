package ranks

import (
	"encoding/base64"
	"encoding/json"
	"net/url"
	"strings"
	"syscall"
	"testing"
)

func TestStoreErrorHasTheCauseButNoToken(t *testing.T) {
	const query = storeQuery + "=c2VjcmV0-_"
	got := withoutQuery(&url.Error{Op: "Get", URL: "http://127.0.0.1:1/preview?" + query, Err: syscall.ECONNREFUSED}, query)
	if strings.Contains(got, "c2VjcmV0") || !strings.Contains(got, "connection refused") {
		t.Errorf("got %q", got)
	}
}

func TestStoreTakesEachCallOfARankOnce(t *testing.T) {
	var p peer
	w := &world{members: []member{{StoreToken: "right"}, {}}}

	for _, tt := range []struct {
		rank        int
		number      uint64
		token, want string
	}{
		{1, 1, "right", "1"},
		{0, 1, "right", "2"},
		{1, 1, "right", "1"},
		{1, 2, "wrong", ""},
		{2, 1, "right", ""},
		{1, 2, "right", "3"},
	} {
		text, _ := json.Marshal(storeCall{Op: "add", Key: "count", Amount: 1, Rank: tt.rank, Number: tt.number, Token: tt.token})
		got := p.serveStore(w, base64.RawURLEncoding.EncodeToString(text))
		if string(got.Value) != tt.want || (got.Error != "") != (tt.want == "") {
			t.Errorf("%+v: got %q and the error %q", tt, got.Value, got.Error)
		}
	}
}

func TestStoreIsBounded(t *testing.T) {
	s := store{bytes: mostStoreBytes - 2*mostValueBytes}
	largest := make([]byte, mostValueBytes)

	for i, tt := range []struct {
		op, key string
		fits    bool
	}{{"set", "a", true}, {"set", "a", true}, {"append", "a", false}, {"set", "b", false}, {"delete_key", "a", true}, {"set", "b", true}} {
		got := s.answer(storeCall{Op: tt.op, Key: tt.key, Value: largest, Number: uint64(i + 1)})
		if (got.Error == "") != tt.fits {
			t.Errorf("call %d, %+v: the error is %q", i, tt, got.Error)
		}
	}
}

func FuzzStoreQuery(f *testing.F) {
	f.Add([]byte(`{"Op":"set","Key":"a","Value":"eA==","Number":1,"Token":"right"}`))
	f.Add([]byte(`{"Op":"add","Key":"a","Amount":1,"Number":1,"Token":"wrong"}`))
	f.Add([]byte(`{"Op":"get","Rank":-1}`))

	f.Fuzz(func(t *testing.T, text []byte) {
		var p peer
		w := &world{members: []member{{StoreToken: "right"}, {}}}
		reply := p.serveStore(w, base64.RawURLEncoding.EncodeToString(text))
		if reply.Error != "" && len(p.store.values) > 0 {
			t.Errorf("a query that was refused (%s) has changed the store", reply.Error)
		}
	})
}
