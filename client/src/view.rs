//! Explains why a broker rejected a view: a virtual topic, such as `orders@TIME`, that contains an
//! earlier state of a topic. Kafka responses carry only an error code, so the client resolves the
//! view's cut again to find the cause.

use ottla_protocol::error::ErrorCode;
use ottla_state::topic::ResolvedCut;
use ottla_state::view_name;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::state::Remote;

impl Cluster {
    /// If `name` is a view that the broker rejected, returns the cause. Otherwise returns the error
    /// unchanged.
    pub(crate) fn explained(&mut self, name: &str, fault: Error) -> Error {
        let is_refused = fault.code == Some(ErrorCode::INVALID_TOPIC_EXCEPTION);
        let Some(topic) = view_name::topic_of(name).filter(|_| is_refused) else {
            return fault;
        };
        match view_name::cut_of(name).map(|at| ResolvedCut::at(&mut Remote::new(self), topic, &at))
        {
            Err(bad) => fault.why(bad.to_string()).hint(format!(
                "`ottla state view {topic} --at 1h` prints a valid view name"
            )),
            Ok(Err(cause)) => cause.into(),
            Ok(Ok(_)) => fault.hint("try again; the broker's log shows why it rejected the view"),
        }
    }
}
