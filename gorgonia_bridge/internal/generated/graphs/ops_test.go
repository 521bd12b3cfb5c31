package graphs

import (
	"math"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// An op is an entry of the table: one of Gorgonia's functions, or a pattern of several that package blas looks for.
type op struct {
	name      string
	frequency int   // from 1 to mostOften
	ranks     []int // the numbers of axes that x may have

	// add applies the op to x. It chooses the other operands, and may decline with require.
	add func(g *generator, x *value)
}

const mostOften = 8

var (
	anyRank  = []int{0, 1, 2, 2, 2, 3, 4}
	tensors  = []int{1, 2, 2, 3, 4}
	vectors  = []int{1}
	matrices = []int{2}
	images   = []int{4}
)

var ops = []op{
	{"Neg", 1, anyRank, apply(unary{"Neg", gorgonia.Neg, func(x float64) float64 { return -x }, anywhere})},
	{"Square", 2, anyRank, apply(square)},
	{"Cube", 1, anyRank, apply(unary{"Cube", gorgonia.Cube, func(x float64) float64 { return x * x * x }, anywhere})},
	{"Exp", 1, anyRank, apply(exp)},
	{"Expm1", 1, anyRank, apply(unary{"Expm1", gorgonia.Expm1, math.Expm1, anywhere})},
	{"Tanh", 3, anyRank, apply(tanh)},
	{"Sigmoid", 2, anyRank, apply(sigmoid)},
	{"Softplus", 1, anyRank, apply(unary{"Softplus", gorgonia.Softplus, softplus, moderate})},
	{"Sin", 1, anyRank, apply(unary{"Sin", gorgonia.Sin, math.Sin, moderate})},
	{"Cos", 1, anyRank, apply(unary{"Cos", gorgonia.Cos, math.Cos, moderate})},
	{"Log", 1, anyRank, apply(unary{"Log", gorgonia.Log, math.Log, positive})},
	{"Log2", 1, anyRank, apply(unary{"Log2", gorgonia.Log2, math.Log2, positive})},
	{"Log1p", 1, anyRank, apply(unary{"Log1p", gorgonia.Log1p, math.Log1p, positive})},
	{"Log(1-x)", 1, anyRank, apply(unary{"Log(1-x)", logOfComplement, func(x float64) float64 { return math.Log(1 - x) }, belowOne})},
	{"Sqrt", 1, anyRank, apply(squareRoot)},
	{"Inverse", 1, anyRank, apply(unary{"Inverse", gorgonia.Inverse, func(x float64) float64 { return 1 / x }, positive})},
	{"InverseSqrt", 1, anyRank, apply(unary{"InverseSqrt", gorgonia.InverseSqrt, func(x float64) float64 { return 1 / math.Sqrt(x) }, positive})},
	{"Abs", 1, anyRank, apply(unary{"Abs", gorgonia.Abs, math.Abs, kinked})},
	{"Rectify", 3, anyRank, apply(rectify)},
	{"LeakyRelu", 1, anyRank, apply(unary{"LeakyRelu", leakyRelu, func(x float64) float64 { return max(x, x/4) }, kinked})},

	{"Add", 8, anyRank, elementwise(plus)},
	{"Sub", 4, anyRank, elementwise(minus)},
	{"HadamardProd", 8, anyRank, elementwise(times)},
	{"HadamardDiv", 3, anyRank, elementwise(over)},
	{"Pow", 2, anyRank, elementwise(power)},
	{"a vector with a row or a column", 3, []int{1, 2}, vectorWithMatrix},
	{"MaxBetween", 1, tensors, between("MaxBetween", gorgonia.MaxBetween, math.Max)},
	{"MinBetween", 1, tensors, between("MinBetween", gorgonia.MinBetween, math.Min)},
	{"Pow with a whole exponent", 1, anyRank, wholePower},
	{"Pow with another exponent", 1, anyRank, otherPower},
	{"Lt", 1, anyRank, elementwise(below)},
	{"Gt", 1, anyRank, elementwise(comparison("Gt", gorgonia.Gt, func(x, y float64) bool { return x > y }))},
	{"Lte", 1, anyRank, elementwise(comparison("Lte", gorgonia.Lte, func(x, y float64) bool { return x <= y }))},
	{"Gte", 1, anyRank, elementwise(comparison("Gte", gorgonia.Gte, func(x, y float64) bool { return x >= y }))},
	{"Eq", 1, anyRank, elementwise(comparison("Eq", gorgonia.Eq, func(x, y float64) bool { return x == y }))},

	{"BroadcastAdd", 6, tensors, broadcast(plus)},
	{"BroadcastSub", 2, tensors, broadcast(minus)},
	{"BroadcastHadamardProd", 6, tensors, broadcast(times)},
	{"BroadcastHadamardDiv", 2, tensors, broadcast(over)},
	{"scale and shift", 3, tensors, scaleAndShift},

	{"Sum", 5, tensors, reduce(sum)},
	{"Mean", 5, tensors, reduce(mean)},
	{"Mean after scale and shift", 2, []int{2, 3}, meanAfterScaleAndShift},
	{"Max", 2, tensors, reduce(maximum)},
	{"Reshape", 6, anyRank, reshape},
	{"Reshape of a result that is read again", 2, tensors, reshapeAndReuse},
	{"Transpose", 5, []int{2, 2, 3, 4}, transpose},
	{"Slice", 6, tensors, sliceRanges},
	{"Slice with a step", 2, tensors, sliceWithStep},
	{"Slice that moves", 2, tensors, movingSlice},
	{"Concat", 4, tensors, concat},
	{"Concat and Slice of whole batches", 3, tensors, stackedBatches},
	{"ByIndices", 4, tensors, byIndices},

	{"Mul of matrices", 8, matrices, matrixProduct},
	{"Mul of a matrix and a vector", 4, []int{1, 2}, matrixVectorProduct},
	{"Mul of vectors", 2, vectors, innerProduct},
	{"OuterProd", 2, vectors, outerProduct},
	{"BatchedMatMul", 5, []int{3, 3, 4}, batchedProduct},
	{"Tensordot", 3, []int{2, 3, 3}, tensordot},
	{"recurrent layer", 3, []int{1, 2, 2}, recurrentLayer},

	{"SoftMax", 3, tensors, probabilities},
	{"LogSoftMax", 2, tensors, softMax("LogSoftMax", gorgonia.LogSoftMax, func(x float64) float64 { return x })},
	{"Sparsemax", 2, []int{1, 2, 2, 3}, sparsemax},
	{"Conv2d", 6, images, convolution("Conv2d", gorgonia.Conv2d)},
	{"blas.Conv2d", 2, images, convolution("blas.Conv2d", blas.Conv2d)},
	{"MaxPool2D", 4, images, pooling("MaxPool2D", gorgonia.MaxPool2D)},
	{"blas.MaxPool2D", 2, images, pooling("blas.MaxPool2D", blas.MaxPool2D)},
	{"blas.AddRectify", 2, []int{2, 4}, addRectify},
	{"Upsample2D", 3, images, upsample},
	{"BatchNorm", 4, []int{2, 4}, batchNorm},
	{"GroupNorm", 2, []int{2, 4}, groupNorm},
	{"Im2Col", 2, images, im2col},
	{"AveragePool2D", 3, images, averagePool},
	{"Dropout", 1, tensors, dropout},
	{"Dropout in training", 2, tensors, trainingDropout},
	{"a random node", 2, anyRank, randomNode},

	{"GlobalAveragePool2D", 3, images, globalAverage},
	{"ConvType", 1, tensors, truncate},
	{"DiagFlat", 1, matrices, diagFlat},
	{"At", 1, tensors, at},
	{"Iop", 1, tensors, identity},
	{"an op of the program", 1, tensors, reverse},

	{"with its own reduction", 4, []int{2, 3, 4}, withOwnReduction},
	{"a quotient by a sum", 2, tensors, overSum},
	{"layer norm", 2, []int{2, 3}, layerNorm},
	{"GELU", 2, tensors, gelu},
	{"gate", 2, tensors, gate},
	{"attention", 3, []int{3}, attention},
	{"a product, then its operand overwritten", 2, matrices, productThenOverwrite},
	{"a chain, then its operand overwritten", 2, matrices, chainThenOverwrite},
	{"a broadcast of a result", 3, []int{2, 3, 4}, broadcastOfResult},
}
