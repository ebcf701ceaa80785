//! The `etcdctl` binary. The library has all of its code.

fn main() -> ! {
    etcdctl::main()
}
