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
//     An unnamed first column of unique texts is left out too. If one value keeps a column from being an index, it is
//     a feature, with a warning.
//   - Totals ([Options.Footer]): A last line that is clearly a total is an error: it has the word Total and a
//     column's sum, or the sums of several columns. With only the word or only one sum, the line is ambiguous.
//   - Text values ([Options.Texts]): Values that differ only in case, times, and quoted numbers such as '3' are
//     ambiguous. Dates that are written in digits are an error.
//   - Encoding ([Options.Encoding]): UTF-8 and UTF-16 are detected, with any kind of line ending.
//
// In ARFF files, quotes and comments follow Weka's syntax, and sparse rows and sample weights are rejected. A column of
// numbers is categorical only if it is in [Options.Texts]. In JSON, every key that occurs in any object is a column.
//
// Values are scaled before they are rounded to float32, so large numbers that are close together, such as Unix
// timestamps, stay distinct. One-hot columns are not scaled.
//
// # Ambiguous tables
//
// If a table has two readings and version 1 of the rules (see [Options.Rules]) can read it, Open takes that reading,
// and [Set.Doubts] returns the open question. Otherwise the question is an error. A column named class or y that is
// taken as the label only for lack of another is a doubt too.
//
// The number 1.234 may be a fraction, or more than a thousand. Numbers with one reading, such as 0.5 or 1.234.567, are
// hints. Hints are rare if there is only one, or fewer than one for 20 numbers that they turn into thousands. In these
// cases Open asks for [Options.Decimal]:
//
//	the table has                                 result
//	1.234, and no hint                            a fraction, with a doubt except in JSON and ARFF
//	12.500 beside 999 in a column, and no hint    an error with semicolons; otherwise a doubt
//	1,234, and no hint                            a doubt with semicolons; otherwise an error
//	hints of both kinds                           an error
//	a single 1,5 among numbers like 1.234         a doubt with semicolons and tabs; otherwise an error
//	a single 1.5 among numbers like 1,234         thousands, with a doubt
//	rare hints that would turn 1.234 into 1234    a doubt with semicolons and tabs; otherwise an error
//	other rare hints                              their reading, with a doubt
//
// The result depends on the separator so that tables which earlier releases read keep their reading.
//
// Unless the separator is a semicolon or a tab, 1.234 is in doubt if the hints of a decimal comma are all in other
// columns, and no column has 12.500 beside 999. It then stays a fraction if version 1 reads it so, as beside "1,5 kg",
// and no hint is like 1.234,5 or 1.234.567.
package data
