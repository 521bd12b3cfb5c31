"""Classifies a table through tritonclient in every encoding, and prints the result as mnist -predict does."""

import itertools
import sys

import numpy as np
import tritonclient.http as triton

address, table = sys.argv[1:]
images = np.loadtxt(table, np.float32, delimiter=",")
client = triton.InferenceServerClient(address)

assert client.is_server_live()
assert client.is_server_ready()
assert "binary_tensor_data" in client.get_server_metadata()["extensions"]

metadata = client.get_model_metadata("digits")
(version,) = metadata["versions"]
assert metadata["inputs"] == [{"name": "pixels", "datatype": "FP32", "shape": [-1, 784]}]
assert client.get_model_metadata("digits", version) == metadata
assert client.is_model_ready("digits", version)
assert not client.is_model_ready("letters")

for shape, status in ((1, 783), "400"), ((5000, 784), "413"):
    wrong = triton.InferInput("pixels", list(shape), "FP32")
    wrong.set_data_from_numpy(np.zeros(shape, np.float32))
    try:
        client.infer("digits", [wrong])
    except triton.InferenceServerException as error:
        assert error.status() == status, error
    else:
        raise AssertionError(f"the shape {shape} was accepted")

pixels = triton.InferInput("pixels", list(images.shape), "FP32")
pixels.set_data_from_numpy(images)
probabilities = client.infer("digits", [pixels]).as_numpy("probabilities")

for binary_in, binary_out, compression in itertools.product([False, True], [False, True], [None, "gzip", "deflate"]):
    pixels.set_data_from_numpy(images, binary_data=binary_in)
    result = client.infer(
        "digits",
        [pixels],
        model_version=version,
        outputs=[triton.InferRequestedOutput("probabilities", binary_data=binary_out)],
        request_id="7",
        request_compression_algorithm=compression,
        response_compression_algorithm=compression,
    )
    assert result.get_response()["id"] == "7"
    assert ("data" in result.get_output("probabilities")) != binary_out
    np.testing.assert_array_equal(result.as_numpy("probabilities"), probabilities)

for number, row in enumerate(probabilities, 1):
    print(f"{table}, image {number}: {row.argmax()} ({100 * row.max():.1f} %)")
client.close()
