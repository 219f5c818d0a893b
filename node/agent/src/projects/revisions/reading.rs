//! Reads a project's history and its files.

use std::collections::BTreeSet;
use std::sync::Arc;

use starling_api::file::project::ProjectRecord;
use starling_api::file::revision::{
    Definition, DeployedConfig, ProjectFile, RevisionList, RevisionQuery, SourceFile, fingerprint,
};

use super::not_deployed;
use super::observed::Observed;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::objects::projects::contents;
use crate::projects::Projects;
use crate::projects::inventory::ProjectName;

impl Projects {
    /// The record with all changes so far, or else as this node has it, with a warning.
    async fn latest(
        &self,
        project: &ProjectName,
    ) -> Result<(Arc<ProjectRecord>, Vec<String>), ServiceError> {
        let warning = self.catch_up(project, false).await.err().map(|error| {
            format!(
                "{} may lack later revisions: {}",
                self.agent.facts.name,
                error.complaint().message
            )
        });
        Ok((self.agent.project(project).await?, Vec::from_iter(warning)))
    }

    pub(crate) async fn project_history(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<RevisionList, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let (record, mut warnings) = self.latest(&project).await?;
        let (history, mut items) = (&record.history, Vec::new());
        let all = history
            .revisions
            .iter()
            .map(|revision| contents::read(&self.agent, &project, revision));
        for (revision, content) in
            history.revisions.iter().zip(futures::future::join_all(all).await)
        {
            let changes =
                content.map_err(|error| warnings.push(error.one_line())).map(|own| own.changes);
            items.push(history.view(revision, changes.unwrap_or_default()));
        }
        let id = history.current().map(|_| format!("{:08x}", history.id));
        Ok(RevisionList { id, items, warnings })
    }

    pub(crate) async fn deployed_config(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<DeployedConfig, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let (record, mut warnings) = self.latest(&project).await?;
        let mut definition =
            self.definition(&project, &record).await?.ok_or_else(|| not_deployed(&project))?;
        // A rollout that has failed, or is under way, has left some services at an earlier revision.
        let (_, Observed { services, .. }) = self.observe(&project).await?;
        let runs = |definition: &Definition, name: &String| {
            let own = definition.services.get(name);
            own.is_some_and(|own| {
                fingerprint(&own.spec, definition.home.node) == services[name].fingerprint
            })
        };
        let mut behind =
            BTreeSet::from_iter(services.keys().filter(|name| !runs(&definition, name)));
        for revision in record.history.revisions.iter().rev().skip(1) {
            if behind.is_empty() {
                break;
            }
            let mut earlier = contents::read(&self.agent, &project, revision).await?.definition;
            for name in Vec::from_iter(behind.extract_if(.., |name| runs(&earlier, name))) {
                definition.services.extend(earlier.services.remove_entry(name));
                warnings.push(format!(
                    "{name} still runs revision {}, and is shown so",
                    revision.number
                ));
            }
        }
        let mut config = definition.deployed(&project.name, record.history.number());
        config.warnings.extend(warnings);
        Ok(config)
    }

    /// The file of a revision, for an editor.
    pub(crate) async fn project_file(
        &self,
        principal: &Principal,
        name: &str,
        RevisionQuery { revision }: RevisionQuery,
    ) -> Result<ProjectFile, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let (record, mut warnings) = self.latest(&project).await?;
        let history = &record.history;
        let revision = history.get(revision.unwrap_or(history.number()));
        let revision = revision.ok_or_else(|| not_deployed(&project))?;
        let definition = contents::read(&self.agent, &project, revision).await?.definition;
        let services = || definition.services.iter();
        let unknown = Vec::from_iter(services().filter(|(_, own)| own.keys.is_none()));
        warnings
            .extend(unknown.iter().map(|(name, _)| format!("the cluster has no file of {name}")));
        let edited = services().filter(|(_, own)| own.is_edited && own.keys.is_some());
        warnings.extend(edited.map(|(name, _)| {
            format!("a command has changed {name}; the plan shows what this file would undo")
        }));
        let file = match definition.file.clone() {
            // A file without their volumes would start them without their data.
            None if !unknown.is_empty() => None,
            None => {
                let mut config = definition.deployed(&project.name, revision.number).config;
                // The number of copies is a field of the reply.
                config.remove("x-starling");
                let text =
                    serde_saphyr::to_string(&config).map_err(|error| bad(error.to_string()))?;
                Some(SourceFile { text, ..SourceFile::default() })
            }
            sent => sent,
        };
        Ok(ProjectFile {
            revision: history.number(),
            file,
            copies: record.storage.copies.unwrap_or(1),
            guard: record.guard,
            owner: record.owner(),
            warnings,
        })
    }
}
