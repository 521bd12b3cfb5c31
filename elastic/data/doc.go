// Package data is a data loader. It reads common kinds of files, and prefetches the samples that the group
// assigns to this peer.
//
// Open a [Set] first, and range over [Set.Shards] in the training loop:
//
//	set, err := data.Open("digits.csv", data.Options{})
//	…
//	for batch, err := range set.Shards(ctx, g, elastic.Samples{Batch: 256, Shard: 32, Epochs: 5}) {
//		… // batch.X has the features and batch.Y the targets, as rows of float32
//	}
//
// Most programs need only these names:
//
//   - [Open] reads CSV, ARFF, JSON Lines and directories of images. [IDX] reads the files of MNIST, and
//     [Func] wraps the program's own reader.
//   - [Options] selects the label, the feature columns and their scaling.
//   - [Set.Width] and [Set.Outputs] return the sizes of the model's input and output.
//   - [Set.Shards] yields a [Batch] for each training pass.
//   - [Set.Split] holds out a test set, and [Set.Batches] iterates over it.
//   - [ReadIDs] maps the values of a table's columns to indices, for embeddings.
//
// A program with a loader of its own can prefetch with [elastic.Group.Upcoming]. To check that all peers
// have the same data, it can use a [Digest], or [elastic.Group.SetDataDigest] directly.
//
// # Large files and slow disks
//
// A file may be larger than memory, because a Set keeps only an index. [Open] validates every line of a table, or up to
// 20,000 images. A file that must be decompressed or converted to UTF-8 is copied to the temporary directory. Any other
// file is read in place, and must not change during the run.
//
// ringrun top shows the share of time that training waits for samples as "data wait %". If that share is high, raise
// [Options.Readers].
//
// # Equal data on all peers
//
// Before training, the peers compare a [Digest] of their data. A peer whose data differs from the majority's does not
// train, and the error locates the difference: "line 42 of t.csv on p1 differs from p0".
//
// # How a table is read
//
// [Open] detects the format by these rules. The option in parentheses overrides a rule.
//
//   - Separator ([Options.Comma]): Open tries comma, semicolon, tab and vertical bar, and picks the character that
//     splits all lines into the same number of fields without leaving another separator inside them. If none fits, it
//     splits at spaces.
//   - Quotes: Quoting follows RFC 4180. An unclosed quote is an error.
//   - Decimal sign ([Options.Decimal]): Numbers such as "1,234" and "1.234" are read with the decimal sign of the
//     table's other numbers, if those are clear.
//   - Header ([Options.Header]): The first line is a header if it contains a known column name, or text above a
//     numeric column. It is also a header if it has years or evenly spaced numbers that are unlike the values below.
//   - Title ([Options.Header]): A line above the header is skipped if it has a different number of fields, has empty
//     fields, or is followed by an empty line.
//   - Comments: A line that begins with "#" or "%" is skipped, unless it has as many fields as a sample.
//   - Units ([Options.Texts]): A unit that is the same in all rows is dropped, so "$5", "5 %" and "5 kg" are read as
//     5. A line of units below the header is skipped.
//   - Row index ([Options.Columns]): The first column is left out if it holds integers and is unnamed or named "id".
//     An unnamed first column of unique texts is left out too. A column that only one value keeps from being an index is
//     ambiguous.
//   - Totals ([Options.Footer]): A last line with the word Total, or with the sums of the columns, is ambiguous.
//   - Text values ([Options.Texts]): Values that differ only in case, dates, times, and quoted numbers such as '3' are
//     ambiguous. A no-break space in a name or a value is a space, but it does not separate fields.
//   - Encoding ([Options.Encoding]): A file is UTF-8, unless it begins with the byte-order mark of UTF-16. Lines may
//     have any kind of ending.
//
// In ARFF files, quotes and comments follow Weka's syntax, and sparse rows and sample weights are rejected. A column of
// numbers is categorical only if it is in [Options.Texts]. In JSON, every key that occurs in any object is a column.
//
// Values are scaled before they are rounded to float32, so large numbers that are close together, such as Unix
// timestamps, stay distinct. One-hot columns are not scaled.
//
// # Ambiguous tables
//
// Open refuses a table that has two readings. The error names both, and the option that selects one.
//
// The number 1.234 may be a fraction, or more than a thousand, and so may 1,234. Numbers with one reading, such as 0.5 or
// 1.234.567, are hints. Open follows them, and asks for [Options.Decimal] in these cases:
//
//   - There is no hint, or there are hints of both kinds. JSON and ARFF need none for 1.234.
//   - A column has 12.500 beside 999, and only other columns suggest a fraction.
//   - The hints would make whole numbers, but may be typing errors: none has thousands itself, and there is fewer than
//     one for 20 such numbers, or only one, which stands in their column or is a point between semicolons.
//   - Only other columns suggest that 1.234 is a whole number, and the separator is neither a semicolon nor a tab.
package data
