// An accelerator that is simulated on the CPU, as torch's backend PrivateUse1. __init__.py describes how it behaves.
//
// Kernels run at once, on CPU tensors that stand behind those of the device. Only the bookkeeping is asynchronous: vector
// clocks record which work each stream and the host have waited for.

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/CachingDeviceAllocator.h>
#include <c10/core/DeviceGuard.h>
#include <torch/library.h>

#include <cstring>
#include <list>
#include <map>

// Python reads and sets these through ctypes.
extern "C" {
int64_t device_count, has_float64, has_pinned_memory;
int64_t is_used, copies, stalls, bytes_held, peak_bytes;
}

namespace {

using at::Tensor;
using c10::Device, c10::DeviceIndex, c10::DispatchKey, c10::IValue, c10::Storage, c10::Stream;
using torch::jit::Stack;

constexpr auto kType = c10::DeviceType::PrivateUse1;
constexpr int kMostDevices = 4;
constexpr int kStreamsPerDevice = 4;
constexpr int kQueriesUntilDone = 5;

// It guards the clocks, the transfers and the counters. No tensor is freed under it, since that may need Python's lock.
std::mutex bookkeeping;

thread_local DeviceIndex active_device;
thread_local c10::StreamId active_streams[kMostDevices];

Device resolve(DeviceIndex index) {
  TORCH_CHECK(index < device_count, "invalid device index ", int(index));
  return {kType, index < 0 ? active_device : index};
}

// The order of work.

// A Clock has, for each stream of each device, the number of its operations that are known to be complete.
using Clock = std::array<int64_t, kMostDevices * kStreamsPerDevice>;

struct Operation {
  int stream = 0;
  int64_t number = 0;

  bool precedes(const Clock& clock) const { return number <= clock[stream]; }
};

Clock host_clock;
Clock stream_clocks[kMostDevices * kStreamsPerDevice];

int slot_of(const Stream& stream) { return stream.device_index() * kStreamsPerDevice + stream.id(); }

int active_slot(Device device) { return device.index() * kStreamsPerDevice + active_streams[device.index()]; }

// Returns whether the clock has advanced.
bool merge(Clock& clock, const Clock& other) {
  Clock before = clock;
  for (size_t i = 0; i < clock.size(); i++) clock[i] = std::max(clock[i], other[i]);
  return clock != before;
}

Operation enqueue(Device device) {
  std::lock_guard lock(bookkeeping);
  int slot = active_slot(device);
  return {slot, ++stream_clocks[slot][slot]};
}

// An Allocation is the context of a storage on the device.
struct Allocation {
  Storage backing;
  Operation creation, last_write;
  int64_t counted_bytes = 0;
};

// A Transfer is a non-blocking copy that the host has not waited for.
struct Transfer {
  Operation operation;
  Storage pinned;
  char* address;
  std::string bytes;
  bool is_to_host;
  const Allocation* source;  // set if that must outlive the transfer, because it belongs to another stream
};

auto& transfers = *new std::list<Transfer>;

// Completes the work up to a clock. Returns whether any was left.
bool complete(const Clock& clock) {
  std::list<Transfer> done;
  std::lock_guard lock(bookkeeping);
  bool has_advanced = merge(host_clock, clock);
  for (auto next = transfers.begin(); next != transfers.end();) {
    auto each = next++;
    if (each->operation.precedes(host_clock)) done.splice(done.end(), transfers, each);
  }

  for (auto& each : done) {
    if (each.is_to_host) each.bytes.copy(each.address, each.bytes.size());
    TORCH_CHECK(!memcmp(each.address, each.bytes.data(), each.bytes.size()), "race: pinned memory has changed during a copy");
  }
  return has_advanced;
}

void wait_for(const Clock& clock) { stalls += complete(clock); }

// Memory.

Allocation& allocation_of(const Storage& storage) { return *static_cast<Allocation*>(storage.data_ptr().get_context()); }

void count_bytes(Allocation& allocation, int64_t bytes) {
  std::lock_guard lock(bookkeeping);
  bytes_held += bytes - std::exchange(allocation.counted_bytes, bytes);
  peak_bytes = std::max(peak_bytes, bytes_held);
}

void free_allocation(void* context) {
  std::unique_ptr<Allocation> allocation(static_cast<Allocation*>(context));
  count_bytes(*allocation, 0);

  // A caching allocator would give the memory to the next tensor of its stream.
  std::lock_guard lock(bookkeeping);
  for (auto& each : transfers) {
    if (each.source == context) each.bytes.assign(each.bytes.size(), '\xff');
  }
}

// Returns device memory for a storage of the CPU. Its address is unique, and crashes a process that reads it.
c10::DataPtr adopt(Storage backing) {
  static std::atomic<uintptr_t> next_address = uintptr_t(1) << 60;
  is_used = true;

  Operation now = enqueue(resolve(-1));
  auto* allocation = new Allocation{backing, now, now};
  count_bytes(*allocation, backing.nbytes());
  return {reinterpret_cast<void*>(next_address += uintptr_t(1) << 32), allocation, free_allocation, resolve(-1)};
}

struct DeviceMemory : c10::DeviceAllocator {
  c10::DataPtr allocate(size_t bytes) override { return adopt(Storage({}, bytes, c10::GetCPUAllocator(), true)); }
  void copy_data(void*, const void*, size_t) const override { TORCH_CHECK(false, "lazy clones are not simulated"); }

  // There is no cache, and Python reads the counters directly.
  bool initialized() override { return false; }
  void emptyCache(c10::MempoolId_t) override {}
  void recordStream(const c10::DataPtr&, Stream) override {}
  c10::CachingDeviceAllocator::DeviceStats getDeviceStats(DeviceIndex) override { return {}; }
  void resetAccumulatedStats(DeviceIndex) override {}
  void resetPeakStats(DeviceIndex) override {}
};

struct PinnedMemory : c10::Allocator {
  static inline auto& starts_by_end = *new std::map<const void*, const void*>;

  c10::DataPtr allocate(size_t bytes) override {
    TORCH_CHECK(has_pinned_memory, "this device has no pinned memory");
    char* start = new char[bytes + 1];
    std::lock_guard lock(bookkeeping);
    starts_by_end[start + bytes] = start;
    return {start, start, unpin, at::kCPU};
  }

  static void unpin(void* start) {
    std::lock_guard lock(bookkeeping);
    starts_by_end.erase(starts_by_end.lower_bound(start));
    delete[] static_cast<char*>(start);
  }

  static bool contains(const void* address) {
    std::lock_guard lock(bookkeeping);
    auto found = starts_by_end.lower_bound(address);
    return found != starts_by_end.end() && found->second <= address;
  }

  void copy_data(void* target, const void* source, size_t bytes) const override { default_copy_data(target, source, bytes); }
};

// Tensors.

void copy_geometry(const Tensor& target, const Tensor& source) {
  bool is_same = target.sizes() == source.sizes() && target.strides() == source.strides();
  if (is_same && target.storage_offset() == source.storage_offset()) return;
  target.unsafeGetTensorImpl()->set_sizes_and_strides(source.sizes(), source.strides(), source.storage_offset());
}

Tensor view_in(Storage storage, DispatchKey key, const Tensor& like) {
  Tensor view(c10::make_intrusive<c10::TensorImpl>(std::move(storage), c10::DispatchKeySet(key), like.dtype()));
  copy_geometry(view, like);
  return view;
}

Tensor backing_of(const Tensor& tensor) {
  return view_in(tensor.is_cpu() ? tensor.storage() : allocation_of(tensor.storage()).backing, DispatchKey::CPU, tensor);
}

// Records that the active stream uses a tensor. It must have waited for the last write.
Operation touch(const Tensor& tensor, bool writes) {
  Operation now = enqueue(tensor.device());
  std::lock_guard lock(bookkeeping);
  Operation& last = allocation_of(tensor.storage()).last_write;
  TORCH_CHECK(last.precedes(stream_clocks[now.stream]) || last.precedes(host_clock),
              "race: a stream uses a tensor without waiting for the stream that writes it");
  if (writes) last = now;
  return now;
}

void check_dtype(const Tensor& tensor) {
  TORCH_CHECK_TYPE(has_float64 || tensor.scalar_type() != at::kDouble, "this device does not support float64");
}

// The kernel of aten::_copy_from.
void copy(const c10::OperatorHandle&, Stack* stack) {
  bool is_non_blocking = torch::jit::pop(*stack).toBool();
  Tensor target = torch::jit::pop(*stack).toTensor();
  Tensor source = std::exchange(stack->back(), target).toTensor();
  check_dtype(target);

  Operation now;
  if (!source.is_cpu()) now = touch(source, false);
  if (!target.is_cpu()) now = touch(target, true);
  backing_of(target).copy_(backing_of(source));
  if (!source.is_cpu() && !target.is_cpu()) return;

  copies++;
  const Tensor& host = target.is_cpu() ? target : source;
  bool is_direct = host.is_non_overlapping_and_dense() && source.dtype() == target.dtype();
  if (!is_non_blocking || !is_direct || !PinnedMemory::contains(host.data_ptr())) {
    wait_for(stream_clocks[now.stream]);
    return;
  }

  char* address = static_cast<char*>(host.data_ptr());
  Transfer transfer{now, host.storage(), address, std::string(address, host.nbytes()), target.is_cpu(), nullptr};
  if (transfer.is_to_host) {
    memset(address, 0xff, host.nbytes());
    const Allocation& allocation = allocation_of(source.storage());
    if (allocation.creation.stream != now.stream) transfer.source = &allocation;
  }
  std::lock_guard lock(bookkeeping);
  transfers.push_back(std::move(transfer));
}

// Random numbers. Like that of a GPU, the state is a seed and an offset.

struct Generator : c10::GeneratorImpl {
  uint64_t state[2] = {c10::detail::getNonDeterministicRandom(), 0};

  explicit Generator(Device device) : GeneratorImpl(device, c10::DispatchKeySet(DispatchKey::PrivateUse1)) {}

  uint64_t current_seed() const override { return state[0]; }
  uint64_t get_offset() const override { return state[1]; }
  void set_offset(uint64_t offset) override { state[1] = offset; }
  void set_current_seed(uint64_t seed) override {
    state[0] = seed;
    state[1] = 0;
  }
  uint64_t seed() override {
    set_current_seed(c10::detail::getNonDeterministicRandom());
    return state[0];
  }

  c10::intrusive_ptr<c10::TensorImpl> get_state() const override {
    Tensor bytes = at::detail::getDefaultCPUGenerator().get_state().new_empty({sizeof state});
    memcpy(bytes.data_ptr(), state, sizeof state);
    return bytes.getIntrusivePtr();
  }
  void set_state(const c10::TensorImpl& bytes) override {
    TORCH_CHECK(bytes.is_cpu() && bytes.numel() == sizeof state, "this is the state of another kind of generator");
    memcpy(state, bytes.data(), sizeof state);
  }
  Generator* clone_impl() const override {
    auto* clone = new Generator(device());
    memcpy(clone->state, state, sizeof state);
    return clone;
  }
};

auto* const default_generators = new at::Generator[kMostDevices];

// While a Draw exists, the CPU's generator yields the next numbers of a device's.
struct Draw {
  at::Generator cpu = at::detail::getDefaultCPUGenerator();
  Tensor saved = cpu.get_state();

  explicit Draw(at::Generator generator) {
    TORCH_CHECK(generator.device().type() == kType, "expected a generator of the device");
    generator.set_offset(generator.get_offset() + 1);
    cpu.set_current_seed(generator.current_seed() + generator.get_offset() * 0x9e3779b9);
  }
  ~Draw() { cpu.set_state(saved); }
};

// All other operators.

template <class Function>
void replace_tensors(IValue& value, const Function& replace) {
  if (value.isTensor() && value.toTensor().defined()) {
    value = replace(value.toTensor());
  } else if (value.isList()) {
    c10::impl::GenericList items(value.toList().elementType());
    for (IValue item : value.toListRef()) {
      replace_tensors(item, replace);
      items.push_back(item);
    }
    value = items;
  }
}

// A Call translates the arguments of one operator for the CPU, and its results back.
struct Call {
  struct Operand {
    Tensor tensor, backing;
  };

  const std::string& name;
  std::optional<Device> device;
  at::Generator generator;
  std::vector<Operand> operands;
  std::vector<Storage> storages;

  void expect(Device found) {
    TORCH_CHECK(device.value_or(found) == found, name, " got tensors on ", *device, " and on ", found);
    device = found;
  }

  void lower(IValue& value, const c10::Argument& argument) {
    if (value.isGenerator()) {
      generator = std::exchange(value, IValue()).toGenerator();
    } else if (value.isDevice()) {
      expect(resolve(std::exchange(value, Device(at::kCPU)).toDevice().index()));
    } else if (value.isStorage()) {
      storages.push_back(value.toStorage());
      value = allocation_of(storages.back()).backing;
    }

    bool writes = argument.alias_info() && argument.alias_info()->isWrite();
    bool is_viewed = argument.alias_info() && !writes;
    replace_tensors(value, [&](const Tensor& tensor) {
      bool is_number = tensor.dim() == 0 && !writes;
      if (tensor.is_cpu() && (is_number || value.isOptionalTensorList())) return tensor;  // the latter are indices
      TORCH_CHECK(!tensor.is_cpu(), name, " got tensors on the CPU and on the device");
      expect(tensor.device());
      if (!is_viewed) touch(tensor, writes);

      for (auto& each : operands) {
        if (each.tensor.is_same(tensor)) return each.backing;
      }
      storages.push_back(tensor.storage());
      operands.push_back({tensor, backing_of(tensor)});
      return operands.back().backing;
    });
  }

  Storage lift(const Storage& backing) {
    for (auto& each : storages) {
      if (!allocation_of(each).backing.is_alias_of(backing)) continue;
      each.set_nbytes(backing.nbytes());
      count_bytes(allocation_of(each), backing.nbytes());
      return each;
    }
    storages.push_back(Storage({}, backing.nbytes(), adopt(backing), c10::GetAllocator(kType), true));
    return storages.back();
  }

  Tensor lift(const Tensor& result) {
    for (auto& each : operands) {
      if (each.backing.is_same(result)) return each.tensor;
    }
    check_dtype(result);
    return view_in(lift(result.storage()), DispatchKey::PrivateUse1, result);
  }

  // A kernel may resize its operands, or give them another storage.
  void update_operands() {
    for (auto& [tensor, backing] : operands) {
      Storage storage = lift(backing.storage());
      if (!tensor.storage().is_alias_of(storage)) tensor.unsafeGetTensorImpl()->set_storage_keep_dtype(storage);
      copy_geometry(tensor, backing);
    }
  }
};

void compute(const c10::OperatorHandle& op, Stack* stack) {
  const auto& arguments = op.schema().arguments();
  size_t first = stack->size() - arguments.size();
  Call call{op.schema().name()};
  for (size_t i = 0; i < arguments.size(); i++) call.lower((*stack)[first + i], arguments[i]);

  c10::DeviceGuard guard(call.device.value());
  std::optional<Draw> draw;
  if (op.hasTag(at::Tag::nondeterministic_seeded)) {
    draw.emplace(call.generator.defined() ? call.generator : default_generators[active_device]);
  }
  op.redispatchBoxed(c10::DispatchKeySet(DispatchKey::CPU), stack);

  call.update_operands();
  for (size_t i = first; i < stack->size(); i++) {
    replace_tensors((*stack)[i], [&](const Tensor& result) { return call.lift(result); });
  }

  // The host needs the result of these, as of item() and nonzero().
  bool reads_shape = op.hasTag(at::Tag::dynamic_output_shape) && call.name != "aten::index";
  if (reads_shape || op.hasTag(at::Tag::data_dependent_output)) wait_for(stream_clocks[active_slot(*call.device)]);
}

// Devices, streams and events.

struct Event {
  Clock clock;
  int queries = 0;
};

struct Runtime : c10::impl::DeviceGuardImplInterface {
  c10::DeviceType type() const override { return kType; }
  DeviceIndex deviceCount() const noexcept override { return device_count; }
  Device getDevice() const override { return resolve(-1); }
  void setDevice(Device device) const override { uncheckedSetDevice(resolve(device.index())); }
  void uncheckedSetDevice(Device device) const noexcept override { active_device = device.index(); }
  Device exchangeDevice(Device device) const override {
    Device before = getDevice();
    setDevice(device);
    return before;
  }
  void synchronizeDevice(DeviceIndex index) const override {
    for (int i = 0; i < kStreamsPerDevice; i++) synchronizeStream(Stream(Stream::UNSAFE, resolve(index), i));
  }

  Stream getDefaultStream(Device device) const override { return Stream(Stream::DEFAULT, resolve(device.index())); }
  Stream getStream(Device device) const override {
    device = resolve(device.index());
    return Stream(Stream::UNSAFE, device, active_streams[device.index()]);
  }
  Stream getNewStream(Device device, int) const override {
    static std::atomic<int> made;
    return Stream(Stream::UNSAFE, resolve(device.index()), 1 + made++ % (kStreamsPerDevice - 1));
  }
  Stream exchangeStream(Stream stream) const override {
    return Stream(Stream::UNSAFE, stream.device(), std::exchange(active_streams[stream.device_index()], stream.id()));
  }
  void synchronizeStream(const Stream& stream) const override { wait_for(stream_clocks[slot_of(stream)]); }
  void waitStream(const Stream& waiter, const Stream& source) const override {
    std::lock_guard lock(bookkeeping);
    merge(stream_clocks[slot_of(waiter)], stream_clocks[slot_of(source)]);
  }

  void record(void** event, const Stream& stream, DeviceIndex index, c10::EventFlag) const override {
    std::lock_guard lock(bookkeeping);
    destroyEvent(std::exchange(*event, new Event{stream_clocks[slot_of(stream)]}), index);
  }
  void destroyEvent(void* event, DeviceIndex) const noexcept override { delete static_cast<Event*>(event); }
  void block(void* event, const Stream& stream) const override {
    std::lock_guard lock(bookkeeping);
    merge(stream_clocks[slot_of(stream)], static_cast<Event*>(event)->clock);
  }
  void synchronizeEvent(void* event) const override { wait_for(static_cast<Event*>(event)->clock); }
  bool queryEvent(void* handle) const override {
    auto* event = static_cast<Event*>(handle);
    if (++event->queries < kQueriesUntilDone) return false;
    complete(event->clock);
    return true;
  }
  double elapsedTime(void*, void*, DeviceIndex) const override { return 0; }
};

struct Backend : at::PrivateUse1HooksInterface {
  mutable PinnedMemory pinned;

  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return device_count; }
  bool hasPrimaryContext(DeviceIndex) const override { return is_used; }
  c10::Allocator* getPinnedMemoryAllocator() const override { return &pinned; }
  bool isPinnedPtr(const void* address) const override { return PinnedMemory::contains(address); }
  at::Generator getNewGenerator(DeviceIndex index) const override { return at::make_generator<Generator>(resolve(index)); }
  const at::Generator& getDefaultGenerator(DeviceIndex index) const override { return default_generators[resolve(index).index()]; }
};

// Returns whether torch would prefer a generic kernel to the fallback, although the CPU has its own.
bool bypasses_fallback(const c10::OperatorName& name) {
  if (name.name == "aten::convolution" || name.name == "aten::convolution_backward") return true;
  auto op = c10::Dispatcher::singleton().findSchema(name);
  if (!op || !name.name.starts_with("aten::") || !op->hasKernelForDispatchKey(DispatchKey::CPU)) return false;
  return op->hasKernelForDispatchKey(DispatchKey::CompositeExplicitAutograd) ||
         op->hasKernelForDispatchKey(DispatchKey::CompositeExplicitAutogradNonFunctional);
}

}  // namespace

// Registers the backend, once Python has set the number of devices.
extern "C" void install() {
  TORCH_CHECK(device_count <= kMostDevices, "at most ", kMostDevices, " devices can be simulated");
  auto* backend = new Backend;
  at::RegisterPrivateUse1HooksInterface(backend);
  c10::impl::registerDeviceGuard(kType, new Runtime);
  c10::SetAllocator(kType, new DeviceMemory);
  for (int i = 0; i < device_count; i++) default_generators[i] = backend->getNewGenerator(i);

  using torch::CppFunction, torch::Library;
  auto* all = new Library(Library::IMPL, "_", DispatchKey::PrivateUse1, __FILE__, __LINE__);
  all->fallback(CppFunction::makeFromBoxedFunction<compute>());

  auto* aten = new Library(Library::IMPL, "aten", DispatchKey::PrivateUse1, __FILE__, __LINE__);
  aten->impl("_copy_from", CppFunction::makeFromBoxedFunction<copy>());
  for (const auto& name : c10::Dispatcher::singleton().getAllOpNames()) {
    if (bypasses_fallback(name)) aten->impl(c10::toString(name).c_str(), CppFunction::makeFromBoxedFunction<compute>());
  }
}
