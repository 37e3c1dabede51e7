//! The `walpost` binary. Its commands are in the library, so that they can use private items.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ! {
    walpost::main()
}
