package serve

import (
	"container/list"
	"crypto/sha256"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/elastic/serve/internal/protocol"
)

// A cache holds the outputs of recent requests, and evicts the least recently used.
type cache struct {
	maxBytes int64

	mu      sync.Mutex // guards the fields below
	bytes   int64
	entries map[cacheKey]*list.Element
	byUse   list.List // of *cacheEntry, the most recently used first
}

// A cacheKey identifies a version and inputs. The hash is cryptographic, so that one client cannot construct inputs
// whose outputs another client would receive.
type cacheKey [sha256.Size]byte

type cacheEntry struct {
	key     cacheKey
	outputs [][]float32
}

func newCache(maxBytes int64) *cache {
	return &cache{maxBytes: maxBytes, entries: make(map[cacheKey]*list.Element)}
}

// newCacheKey needs no separators: all inputs have the same number of rows, so the total length determines their bounds.
func newCacheKey(version string, inputs [][]float32) cacheKey {
	hash := sha256.New()
	hash.Write([]byte(version))

	var buffer [1024]byte
	for _, input := range inputs {
		for piece := range slices.Chunk(input, len(buffer)/protocol.ElementBytes) {
			hash.Write(protocol.AppendBinary(buffer[:0], piece))
		}
	}
	return cacheKey(hash.Sum(nil))
}

func (c *cache) get(key cacheKey) (outputs [][]float32, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	element, ok := c.entries[key]
	if !ok {
		return nil, false
	}
	c.byUse.MoveToFront(element)
	return element.Value.(*cacheEntry).outputs, true
}

func (c *cache) put(key cacheKey, outputs [][]float32) {
	c.mu.Lock()
	defer c.mu.Unlock()

	entry := &cacheEntry{key, outputs}
	if c.entries[key] != nil || entry.size() > c.maxBytes {
		return
	}
	c.entries[key] = c.byUse.PushFront(entry)
	c.bytes += entry.size()

	for c.bytes > c.maxBytes {
		oldest := c.byUse.Remove(c.byUse.Back()).(*cacheEntry)
		delete(c.entries, oldest.key)
		c.bytes -= oldest.size()
	}
}

// size returns the bytes in use. A nil cache has none.
func (c *cache) size() int64 {
	if c == nil {
		return 0
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bytes
}

// size returns the bytes of an entry, including its share of the map and the list.
func (e *cacheEntry) size() int64 {
	const bookkeeping, sliceHeader = 224, 24

	size := int64(bookkeeping)
	for _, output := range e.outputs {
		size += sliceHeader + int64(cap(output))*protocol.ElementBytes
	}
	return size
}
