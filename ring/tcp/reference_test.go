package tcp

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"
)

// A second implementation of the section "Encrypted records" of docs/internals/protocol.md. A fault that both ends of a
// link share goes unnoticed between two transports, so this file must use no code and no constant of ringrun.

const (
	referenceALPN        = "ringrun-records-1 "
	referenceHeaderBytes = 48
	referenceRecordBytes = 256 * 1024
	referenceKeyRecords  = 1_048_576
)

// A referencePeer is one end of an encrypted connection.
type referencePeer struct {
	conn    net.Conn
	in, out referenceKeys
}

// referenceTLS returns the settings for the connection whose handshake has a name. They are as lax as possible, and ask for
// a session ticket, so that any strictness is that of the other end.
func referenceTLS(name string, certificates []tls.Certificate) *tls.Config {
	return &tls.Config{
		Certificates:       certificates,
		NextProtos:         []string{referenceALPN + name},
		ServerName:         "test",
		InsecureSkipVerify: true,
		ClientAuth:         tls.RequestClientCert,
		ClientSessionCache: tls.NewLRUClientSessionCache(1),
	}
}

// startReference runs the TLS handshake on a connection.
func startReference(conn net.Conn, cfg *tls.Config, isClient bool) (*referencePeer, error) {
	session := tls.Server(bytewiseConn{conn}, cfg)
	if isClient {
		session = tls.Client(bytewiseConn{conn}, cfg)
	}
	if err := session.Handshake(); err != nil {
		return nil, err
	}

	state := session.ConnectionState()
	if !slices.Contains(cfg.NextProtos, state.NegotiatedProtocol) {
		return nil, fmt.Errorf("ALPN is %q, want %q", state.NegotiatedProtocol, cfg.NextProtos)
	}

	fromClient, err := exportReferenceKeys(&state, "EXPORTER-ringrun client records")
	if err != nil {
		return nil, err
	}
	fromServer, err := exportReferenceKeys(&state, "EXPORTER-ringrun server records")
	if err != nil {
		return nil, err
	}
	if isClient {
		return &referencePeer{conn: conn, in: fromServer, out: fromClient}, nil
	}
	return &referencePeer{conn: conn, in: fromClient, out: fromServer}, nil
}

// A bytewiseConn keeps crypto/tls from reading beyond its handshake.
type bytewiseConn struct{ net.Conn }

func (c bytewiseConn) Read(p []byte) (int, error) { return c.Conn.Read(p[:min(len(p), 1)]) }

// writeFrame sends a frame whose header is encoded already.
func (p *referencePeer) writeFrame(header, body []byte) error {
	wire := p.out.seal(nil, header)
	for part := range slices.Chunk(body, referenceRecordBytes) {
		wire = p.out.seal(wire, part)
	}
	_, err := p.conn.Write(wire)
	return err
}

func (p *referencePeer) readFrame() (header, body []byte, err error) {
	header, err = p.readRecord(referenceHeaderBytes)
	if err != nil {
		return nil, nil, err
	}

	length := int(binary.LittleEndian.Uint32(header[20:]))
	for len(body) < length {
		part, err := p.readRecord(min(length-len(body), referenceRecordBytes))
		if err != nil {
			return nil, nil, err
		}
		body = append(body, part...)
	}
	return header, body, nil
}

func (p *referencePeer) readRecord(size int) ([]byte, error) {
	record := make([]byte, size+16)
	if _, err := io.ReadFull(p.conn, record); err != nil {
		return nil, err
	}
	aead, nonce := p.in.next()
	return aead.Open(nil, nonce, record, nil)
}

// referenceKeys are the keys of one direction.
type referenceKeys struct {
	firstSecret []byte
	isChaCha    bool
	// number is the number of the next record.
	number uint64
}

func exportReferenceKeys(state *tls.ConnectionState, label string) (referenceKeys, error) {
	secret, err := state.ExportKeyingMaterial(label, []byte{}, 32)
	return referenceKeys{firstSecret: secret, isChaCha: state.CipherSuite == tls.TLS_CHACHA20_POLY1305_SHA256}, err
}

func (k *referenceKeys) seal(dst, plaintext []byte) []byte {
	aead, nonce := k.next()
	return aead.Seal(dst, nonce, plaintext, nil)
}

// next derives the cipher and the nonce of the next record from the first secret.
func (k *referenceKeys) next() (aead cipher.AEAD, nonce []byte) {
	secret := k.firstSecret
	for range k.number / referenceKeyRecords {
		secret = expandOnce(secret, "next")
	}

	nonce = expandOnce(secret, "iv")[:12]
	for i, b := range binary.BigEndian.AppendUint64(nil, k.number) {
		nonce[4+i] ^= b
	}
	k.number++

	// The constructors fail only for keys of other sizes.
	key := expandOnce(secret, "key")
	if k.isChaCha {
		aead, _ = chacha20poly1305.New(key)
		return aead, nonce
	}
	block, _ := aes.NewCipher(key[:16])
	aead, _ = cipher.NewGCM(block)
	return aead, nonce
}

// expandOnce returns the first 32 bytes of HKDF-Expand (RFC 5869).
func expandOnce(secret []byte, info string) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(info + "\x01"))
	return mac.Sum(nil)
}
