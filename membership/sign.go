package membership

// signingPurpose keeps the signatures of Node.Sign apart from those of the protocol.
const signingPurpose = "program"

// Sign returns this peer's signature of data, with the certificate of its key.
func (n *Node) Sign(data []byte) []byte { return n.gossip.port.self.Sign(signingPurpose, data) }

// SignedBy reports whether the peer with an ID has made a signature by Sign, under a key that the run has certified.
func (n *Node) SignedBy(id string, data, signature []byte) bool {
	signer, err := n.gossip.port.self.Verify(signingPurpose, data, signature)
	return err == nil && signer.ID == id && signer.Until == 0
}
