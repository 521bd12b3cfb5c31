// Package layers has the Gorgonia ops behind Conv2d, MaxPool2D and AddRectify of package blas. The compiler also puts the first
// two in the place of Gorgonia's own.
//
//	conv.go     convolution, and the helpers that all ops share
//	pool.go     max pooling
//	rectify.go  a bias and ReLU in one op
//	window.go   the geometry of convolution and pooling
package layers
