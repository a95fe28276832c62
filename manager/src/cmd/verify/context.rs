//! The state that the steps of one run share.

use serde_json::Value as Json;
use service_controllers::probe::Template;
use tokio::sync::OnceCell;

use super::api::{Api, name_of};
use super::backends::Backends;
use super::controllers::Controllers;
use super::installed::Installed;
use super::outcome::{Outcome, Stop};
use super::scratch;
use super::services::Services;
use super::survey::Survey;
use crate::args::VerifyArgs;
use crate::cmd::probe::objects::assigns_user_ids;

/// The cluster removes the pods of a killed run after this multiple of `--timeout`, which is longer than the steps that use the pods can
/// take.
const POD_LIFETIME_IN_TIMEOUTS: u32 = 30;

pub(super) struct Context<'a> {
    pub(super) args: &'a VerifyArgs,
    pub(super) api: &'a Api,
    pub(super) installed: &'a Installed,
    pub(super) controllers: &'a Controllers<'a>,
    pub(super) namespace: &'a Json,
    pub(super) services: Services<'a>,
    pub(super) backends: Backends<'a>,
    /// Chooses the values that the steps request.
    pub(super) seed: u32,
    /// The first reason why the run could not test something that applies to the cluster. The run then cannot pass.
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

    /// Returns the survey of how the cluster allocates. The survey is made when a step first needs it, so a cluster that rejects Services
    /// fails individual steps instead of the whole run.
    pub(super) async fn survey(&self) -> Outcome<&Survey> {
        let discover = || Survey::discover(self.api, &self.services, self.installed, self.namespace);
        self.survey.get_or_init(discover).await.as_ref().map_err(Stop::clone)
    }

    /// The survey for a step that allocates. Blocks the step if it could take the last addresses of a range or pool.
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

    /// Appends a note to a step's description if node ports were not tested. The run can then pass only if the reason is a policy that
    /// forbids node ports, and not a shortage.
    pub(super) fn note_untested_node_ports(&self, survey: &Survey, detail: String) -> String {
        let Some(restriction) = &survey.node_port_restriction else { return detail };
        if let Stop::Blocked(shortage) = restriction {
            self.record_blocked_reason(shortage);
        }
        format!("{detail} (node ports were not tested)")
    }
}
