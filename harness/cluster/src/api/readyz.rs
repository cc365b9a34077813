//! Asks an API server whether it is ready, and which of its checks fail.

use super::{ClusterApi, ClusterError};
use crate::http::RequestSpec;
use guest_answers::nodes::ApiStatus;
use guest_answers::readyz::Readyz;

/// Maximum size of the response. A healthy server's takes about 1 KiB.
const ANSWER_MAX_BYTES: usize = 256 * 1024;

impl ClusterApi {
    /// Sends `GET /readyz?verbose`. A "not ready" response is returned as `Ok`.
    pub async fn readyz(&self) -> Result<Readyz, ClusterError> {
        let answer = self.answer(&RequestSpec::get("/readyz?verbose"), ANSWER_MAX_BYTES).await?;
        let readyz = Readyz::parse(answer.code == 200, &String::from_utf8_lossy(&answer.body));
        // 401, 403 and the like are not a statement about readiness; a check list with 500 is.
        if readyz.ok || !readyz.failing.is_empty() {
            return Ok(readyz);
        }
        Err(self.answered(ApiStatus::parse(answer.code, &answer.body)))
    }
}
