// Package bloom implements a Bloom filter that grows as needed, at about 1.5 bytes per key.
package bloom

const (
	blockKeys  = 1 << 16
	blockBits  = 12 * blockKeys
	blockWords = blockBits / 64
	hashes     = 6
)

// Filter is a set of keys that can have false positives. A key is a cryptographic hash within a scope, such as a queue.
// The zero value is empty. A Filter is not safe for concurrent use.
type Filter struct {
	blocks []*[blockWords]uint64 // each holds up to blockKeys keys
	n      int                   // number of keys added to the newest block
}

// bits calls visit with the position of each bit that represents key k in the scope. It stops if visit returns false.
func bits(scope uint64, k [16]byte, visit func(word, bit uint32) bool) bool {
	h1 := uint32(scope)
	h2 := uint32(scope >> 32)
	for i := 0; i < 16; i += 8 {
		h1 = (h1 ^ (uint32(k[i]) | uint32(k[i+1])<<8 | uint32(k[i+2])<<16 | uint32(k[i+3])<<24)) * 0x9e3779b1
		h2 = (h2 ^ (uint32(k[i+4]) | uint32(k[i+5])<<8 | uint32(k[i+6])<<16 | uint32(k[i+7])<<24)) * 0x85ebca6b
	}
	h2 |= 1
	for range hashes {
		p := h1 % blockBits
		if !visit(p/64, p%64) {
			return false
		}
		h1 += h2
	}
	return true
}

// Add adds a key to the filter.
func (f *Filter) Add(scope uint64, k [16]byte) {
	if len(f.blocks) == 0 || f.n == blockKeys {
		f.blocks = append(f.blocks, new([blockWords]uint64))
		f.n = 0
	}
	block := f.blocks[len(f.blocks)-1]
	f.n++
	bits(scope, k, func(word, bit uint32) bool { block[word] |= 1 << bit; return true })
}

// MayContain reports whether the key may have been added.
func (f *Filter) MayContain(scope uint64, k [16]byte) bool {
	for _, block := range f.blocks {
		if bits(scope, k, func(word, bit uint32) bool { return block[word]&(1<<bit) != 0 }) {
			return true
		}
	}
	return false
}
