//! Stand-ins for the kernel, which only tests use. The tracer is public because the tests that compare the proxy with other crates need it.

#[cfg(test)]
pub(crate) mod fake;
pub mod trace;
