package elastic

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/secure"
)

// This file exchanges the keys from which the masks of a secure sum follow.

// A keyOffer is the public key of a peer for one view, and its signature.
type keyOffer struct{ Key, Signature []byte }

// exchangeKeys returns masks that cancel only among peers for which common writes the same bytes.
func exchangeKeys(ctx context.Context, m *member, gen *generation, common func(io.Writer) error) (*secure.Masks, error) {
	key, err := secure.NewKey()
	if err != nil {
		return nil, err
	}

	node := m.node()
	view := fmt.Appendf(nil, "secure sum %q %d %q ", gen.view.Group, gen.view.Epoch, ids(gen.view))
	offers, err := gatherJSON(ctx, gen.comm, keyOffer{key.Public(), node.Sign(slices.Concat(view, key.Public()))})
	if err != nil {
		return nil, err
	}

	publics := make([][]byte, len(offers))
	for rank, o := range offers {
		id := gen.view.Peers[rank].ID
		if !node.SignedBy(id, slices.Concat(view, o.Key), o.Signature) {
			return nil, fmt.Errorf("elastic: the key of %s for the secure sum does not have a valid signature", id)
		}
		publics[rank] = o.Key
	}

	context := sha256.New()
	context.Write(view)
	if err := common(context); err != nil {
		return nil, err
	}
	return key.Agree(gen.rank, publics, context.Sum(nil))
}
