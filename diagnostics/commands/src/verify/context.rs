//! The state that the steps of one `verify` run share.

use serde_json::Value as Json;
use service_findings::probe::Template;
use tokio::sync::OnceCell;

use super::api::{Api, name_of};
use super::backends::Backends;
use super::controllers::Controllers;
use super::installed::Installed;
use super::outcome::{Outcome, Stop};
use super::scratch;
use super::services::Services;
use super::survey::Survey;
use crate::probe::objects::assigns_user_ids;
use crate::verify::args::VerifyArgs;

/// The pods' lifetime, as a multiple of `--timeout`. It outlasts the steps that use the pods. If the run is killed, the cluster removes the
/// pods after this time.
const POD_LIFETIME_IN_TIMEOUTS: u32 = 30;

pub(super) struct Context<'a> {
    pub(super) args: &'a VerifyArgs,
    pub(super) api: &'a Api,
    pub(super) installed: &'a Installed,
    pub(super) controllers: &'a Controllers<'a>,
    pub(super) namespace: &'a Json,
    pub(super) services: Services<'a>,
    pub(super) backends: Backends<'a>,
    /// A random number that determines which addresses and ports the steps request.
    pub(super) seed: u32,
    /// Why the first blocked step could not run. A step is blocked if it applies to the cluster but cannot run, fully or in part. If this
    /// field is set, the run cannot pass.
    pub(super) first_blocked_reason: std::cell::OnceCell<String>,
    survey: OnceCell<Outcome<Survey>>,
}

impl<'a> Context<'a> {
    pub(super) async fn new(
        args: &'a VerifyArgs,
        api: &'a Api,
        installed: &'a Installed,
        controllers: &'a Controllers<'a>,
        namespace: &'a Json,
    ) -> Self {
        let mut template = Template::default();
        (template.name, template.namespace) = ("backend".to_owned(), name_of(namespace).to_owned());
        template.image.clone_from(&args.image);
        template.deadline = args.timeout * POD_LIFETIME_IN_TIMEOUTS;
        template.user_is_assigned = assigns_user_ids(&api.client, name_of(namespace)).await;
        let labels = scratch::labels(name_of(namespace), &args.labels);
        Self {
            args,
            api,
            installed,
            controllers,
            namespace,
            services: Services::new(api, controllers, name_of(namespace), labels.clone()),
            backends: Backends::new(api, template, labels),
            seed: uuid::Uuid::new_v4().as_fields().0,
            first_blocked_reason: std::cell::OnceCell::new(),
            survey: OnceCell::new(),
        }
    }

    /// Returns the survey, which describes how the cluster allocates addresses and ports. The survey is made when a step first needs it.
    /// If the cluster rejects Services, only those steps fail, and the run continues.
    pub(super) async fn survey(&self) -> Outcome<&Survey> {
        let discover = || Survey::discover(self.api, &self.services, self.installed, self.namespace);
        self.survey.get_or_init(discover).await.as_ref().map_err(Stop::clone)
    }

    /// Like `survey`, but for a step that allocates addresses. Returns `Stop::Blocked` if the step could use up a range or pool.
    pub(super) async fn survey_with_headroom(&self) -> Outcome<&Survey> {
        let survey = self.survey().await?;
        match survey.families.iter().find_map(|kind| survey.bands.shortage(*kind)) {
            Some(shortage) => Err(Stop::Blocked(shortage)),
            None => Ok(survey),
        }
    }

    pub(super) fn record_blocked_reason(&self, reason: &str) {
        self.first_blocked_reason.get_or_init(|| reason.to_owned());
    }

    /// Appends a note to a step's description if node ports were not tested. If a policy forbids node ports, the run can still pass. If
    /// too few node ports are free, the run cannot pass.
    pub(super) fn note_untested_node_ports(&self, survey: &Survey, detail: String) -> String {
        let Some(restriction) = &survey.node_port_restriction else { return detail };
        if let Stop::Blocked(shortage) = restriction {
            self.record_blocked_reason(shortage);
        }
        format!("{detail} (node ports were not tested)")
    }
}
