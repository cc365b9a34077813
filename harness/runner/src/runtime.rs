//! The async runtime of a command.

use record::error::CommandError;
use record::exit::Blame;

pub fn runtime() -> Result<tokio::runtime::Runtime, CommandError> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(2)
        .build()
        .map_err(|error| CommandError::new(Blame::Environment, "failed to start the async runtime", &error))
}

/// Runs `work` to completion. Does not wait for remaining blocking tasks, such as a read of standard input.
pub fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = runtime()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}
