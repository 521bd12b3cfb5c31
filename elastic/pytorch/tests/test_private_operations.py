"""Goes through torch's functions with the samples in each dimension. What is accepted must give exact gradients."""

import runpy

import pytest
import torch
from private_steps import Net, assert_clips_each_sample, clipped_sum

from ringrun.core.errors import Error

# h has the shape (samples, 4, 4), v is h[:, 0], k holds indices in the shape of h, and w is a matrix of weights.
# s holds positive definite matrices, image has 4 dimensions and volume has 5.
EXPRESSIONS = """
F.selu(h); F.relu6(h); F.softsign(h); F.tanhshrink(h); F.softmin(h, 1); F.rrelu(h); F.logsigmoid(h); F.glu(h)
F.lp_pool1d(h, 2, 2); F.lp_pool2d(image, 2, 2); F.max_pool1d(h, 2); F.adaptive_max_pool1d(h, 3); F.adaptive_avg_pool1d(h, 3)
F.max_pool1d(h.detach(), 2); F.max_unpool1d(*F.max_pool1d(h, 2, return_indices=True), 2); F.local_response_norm(h, 2)
F.fractional_max_pool2d(image, 2, 1); F.fractional_max_pool3d(volume, 2, 1); F.adaptive_avg_pool3d(volume, 3)
F.pad(h, (1, 1), "circular"); F.pad(image, (1, 1, 1, 1), "circular"); F.interpolate(h, 3, mode="area")
F.interpolate(image, 7, mode="bicubic"); F.pixel_unshuffle(image, 2); F.fold(F.unfold(image, 2), 4, 2); F.instance_norm(h)
F.grid_sample(image, F.affine_grid(h[:, :2, :3], image.shape, True), align_corners=True); F.pairwise_distance(h, w)
F.conv_tbc(h.transpose(0, 1).contiguous(), w[None], w[0]); F.native_channel_shuffle(h.detach(), 2); F.one_hot(k, 4)
F.poisson_nll_loss(h, k); F.gaussian_nll_loss(h, k, h.exp()); F.hinge_embedding_loss(h, k.sign() * 2 - 1); F.l1_loss(h, k)
F.margin_ranking_loss(h, -h, k); F.cosine_embedding_loss(v, v.exp(), v[:, 0].sign()); F.triplet_margin_loss(v, -v, v.exp())
F.multilabel_soft_margin_loss(v, k[:, 0] % 2); F.multilabel_margin_loss(v, k[:, 0]); F.cross_entropy(h, k[:, 0])
F.ctc_loss(h.transpose(0, 1).log_softmax(2), k[:, 0, :2] % 3 + 1, k[:, 0, 0] % 2 + 3, k[:, 0, 0] % 2 + 1)
h.diff(); h.diag_embed(); h.diagonal(0, 1, 2); h.rot90(1, (1, 2)); h.renorm(2, 0, 1); h.unfold(2, 2, 1); h.tile(1, 2, 1)
h.repeat_interleave(2, 1); h.repeat_interleave(2, 0); h.repeat_interleave(torch.arange(4), 2); h.repeat(2, 1, 1)
h.quantile(0.3, 2); h.nanquantile(0.3, 2); h.nanmean(1); h.argsort(2); h.take_along_dim(k, 2); w.take(k); w[k]; w[k, k]
h.norm(dim=(1, 2)); h.norm("nuc", (1, 2)); torch.trapezoid(h); torch.cdist(h, w[None], 1); torch.tensordot(h, w, 1)
h.sinc(); h.deg2rad(); h.rad2deg(); h.copysign(w); h.signbit(); h.isposinf(); h.isneginf(); h.isclose(w); h.logaddexp2(w)
h.detach().heaviside(h.detach()); h.i0(); h.exp().polygamma(1); (h.exp() + 1).mvlgamma(2); h.ldexp(k); h.float_power(2)
k << 1; k >> 1; k & 1; k | 1; k ^ 1; k.gcd(k + 2); k.lcm(k + 2); k // 2; torch.special.entr(h.exp()); torch.special.erfcx(h)
torch.special.log_ndtr(h); torch.special.ndtri(h.sigmoid()); torch.special.i0e(h); torch.special.xlog1py(h, k)
torch.fft.rfft2(h).abs(); torch.fft.fftshift(h, 2)
torch.stft(h.flatten(1), 8, window=torch.ones(8), return_complex=True).abs()
h.matrix_exp(); h.matrix_power(3); s.inverse(); s.logdet(); s.pinverse(); torch.linalg.svdvals(h); torch.linalg.eigvalsh(s)
torch.linalg.qr(h)[1]; torch.linalg.solve(s, h); torch.linalg.solve(s, v); torch.linalg.cholesky(s)
h.cholesky_solve(s); s.cholesky_inverse(); torch.linalg.solve_triangular(w, h, upper=True); torch.linalg.lu_factor(s)[0]
h.select_scatter(v, 1, 2); h.slice_scatter(h[:, :2], 1, 0, 2, 1); h.diagonal_scatter(v, 0, 1, 2); k.narrow_copy(1, 0, 2)
h.index_reduce(1, torch.arange(4) // 2, h, "mean"); torch.searchsorted(h.sort().values.contiguous(), k.double())
h.masked_scatter(k > 1, h[k > 1].exp()); h.where(k > 1, w); torch.outer(v[:, 0], w[0]); torch.kron(h.contiguous(), w[None])
D.Normal(h, 1).log_prob(k); D.Categorical(logits=h).entropy(); D.Beta(h.exp(), 2).entropy(); D.Poisson(h.exp()).log_prob(k)
D.MultivariateNormal(v, s).log_prob(-v); D.kl_divergence(D.Normal(h, h.exp()), D.Normal(0, 1))
0 * F.gumbel_softmax(h, hard=True); 0 * F.alpha_dropout(h, 0.5, True); 0 * F.dropout2d(image); 0 * F.rrelu(h, training=True)
0 * D.Dirichlet(h.exp()).sample(); 0 * D.Binomial(3, logits=h).sample(); 0 * D.Categorical(logits=h).sample()
0 * torch.empty_like(h).cauchy_(); 0 * torch.empty_like(h).log_normal_(); 0 * torch.empty_like(h).geometric_(0.5)
torch.fake_quantize_per_tensor_affine(h.float(), 0.1, 0, -99, 99)
"""

SOURCE = """
import torch
import torch.distributions as D
import torch.nn.functional as F
def loss_of(model, x):
    w = model.w
    h = (x @ w).tanh().movedim(0, {dim})
    v = h[:, 0]
    k = (h.detach().abs() * 100).long() % 4
    s = h @ h.mT + torch.eye(h.shape[1])
    image = h[:, None]
    volume = image[..., None].repeat(1, 1, 1, 1, 4)
    result = {expression}
    return (result.double().sin().mean() if result.dim() else result) + h.mean()
"""


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("expression", EXPRESSIONS.strip().replace("\n", "; ").split("; "))
def test_operation(tmp_path, expression):
    torch.manual_seed(0)
    model = Net(None, w=torch.randn(4, 4) / 2).double()
    samples = [[torch.randn(4, 4).double()] for _ in range(5)]
    functions = []
    for dim in range(3):
        path = tmp_path / f"dim{dim}.py"
        path.write_text(SOURCE.format(dim=dim, expression=expression))
        functions.append(runpy.run_path(str(path))["loss_of"])

    assert_clips_each_sample(model, functions[0], samples[:4])
    assert_clips_each_sample(model, functions[0], samples)

    # In another dimension only 4 samples may fit. If they are kept apart, their order does not matter.
    for loss_of in functions[1:]:
        try:
            sums = [clipped_sum(model, loss_of, [samples[i] for i in order], 0.01) for order in ([0, 1, 2, 3], [2, 0, 3, 1])]
        except Error:
            continue
        assert torch.allclose(*sums)
