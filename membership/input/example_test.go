package input_test

import (
	"fmt"

	"github.com/ringrun/ringrun/membership/input"
)

func Example() {
	bytes, _ := input.Size("1.5 MB")
	wait, _ := input.Duration("2 min 30 sec")
	rate, _, _ := input.Rate("10 Gbit/s")
	fmt.Println(bytes, wait, rate)
	_, err := input.Duration("90")
	fmt.Println(err)
	// Output:
	// 1572864 2m30s 1.25e+09
	// "90" has no unit: write 90s for seconds or 90m for minutes
}
