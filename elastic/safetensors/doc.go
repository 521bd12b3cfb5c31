// Package safetensors reads and writes the safetensors format, in which PyTorch, JAX and other frameworks
// exchange models. It handles individual tensors; to save or load a whole model, use its subpackage
// weights.
//
// To write a file, wrap each slice with [Of] and call [WriteFile]:
//
//	metadata := map[string]string{"format": "pt"} // the transformers library expects this entry
//	err := safetensors.WriteFile("m.safetensors", metadata, safetensors.Of("w", w, 784, 128))
//
// To read a file, call [Open], and then [Elements] for each tensor. [File.Tensors] lists the tensors.
//
//	f, err := safetensors.Open("m.safetensors")
//	…
//	defer f.Close()
//	w, err := safetensors.Elements[float32](f, "w")
//
// # File format
//
// A file has the layout
//
//	+----------------+----------------------+---------------------------------+
//	| length, uint64 | header, JSON, spaces | elements of all tensors …       |  little-endian
//	+----------------+----------------------+---------------------------------+
//
//	{"__metadata__": {"any": "text"}, "w": {"dtype": "F32", "shape": [784, 128], "data_offsets": [0, 401408]}}
//
// where the offsets count from the end of the header, the elements of a tensor are in
// row-major order, and tensors neither leave gaps nor overlap. The spaces align the elements
// to a multiple of eight bytes.
//
// Tensors are streamed: neither reading nor writing holds the file in memory.
package safetensors
