//! The forms that create and delete a topic.

use client::admin::{Error, NewTopic, Result, losses_of_new_topic};
use config::units;

use maud::html;

use super::configs::setting;
use super::view::{self, Page, input, optional_number};
use super::{Visit, write};
use crate::http::Response;

pub(super) fn create_form(visit: &mut Visit<'_>) -> Result<Page> {
    let request = visit.request;
    let body = html! {
        (view::heading(request, "New topic", None))
        section { form.fields method="post" action="/topics/create" {
            label { "Name" input name="name" value=(request.field("name")) required autofocus; }
            (input(request, "Partitions", "partitions", "the brokers' default"))
            (input(request, "Replication factor", "replicas", "the brokers' default"))
            (view::textarea(request, "Settings, one per line", "configs", "retention.ms=7d\ncleanup.policy=compact"))
            (write::submit(visit, "Create topic", "ringbolt topic create"))
        } }
    };
    Ok(Page { title: "New topic".into(), body })
}

pub(super) fn create(visit: &mut Visit<'_>) -> Result<Response> {
    let request = visit.request;
    let lines = request.field("configs").lines().map(str::trim).filter(|line| !line.is_empty());
    let configs: Vec<_> = lines.map(setting).collect::<Result<_>>()?;
    let topic = NewTopic {
        name: request.field("name").trim(),
        partitions: optional_number(request.field("partitions"), "the number of partitions")?,
        replication_factor: optional_number(request.field("replicas"), "the replication factor")?,
        configs: &configs,
    };
    let back = view::url(
        "/topics/create",
        &[
            ("name", topic.name),
            ("partitions", request.field("partitions")),
            ("replicas", request.field("replicas")),
            ("configs", request.field("configs")),
        ],
    );
    if let Some(question) =
        write::ask_about(visit, &losses_of_new_topic(topic.name, &configs), &back)
    {
        return Ok(question);
    }
    let outcome = visit.admin.create_topic(&topic);
    let or_default = |number: Option<i32>| number.map_or("default".into(), |it| it.to_string());
    let details = format!(
        "partitions {}, replicas {}, settings {configs:?}",
        or_default(topic.partitions),
        or_default(topic.replication_factor.map(i32::from)),
    );
    write::audit(visit, "creation of topic", &outcome, details);
    outcome?;
    // The right to create a topic does not include the right to see it.
    Ok(match visit.admin.await_leaders(topic.name, 1) {
        Ok(_) => write::see_other("/topics/partitions", &[("name", topic.name)]),
        Err(_) => write::see_other("/topics", &[("done", "created")]),
    })
}

pub(super) fn delete_form(visit: &mut Visit<'_>) -> Result<Page> {
    let topic = visit.admin.topic(visit.request.field("name"))?;
    let content = html! {
        section { form.fields.bad method="post" action="/topics/delete" {
            p {
                "This deletes " b { (topic.name) } " with all records in its "
                (units::plural(topic.partitions.len(), "partition")) ". It cannot be undone. "
                a href=(view::url("/topics/consumers", &[("name", &topic.name)])) { "See its consumers" } " first."
            }
            (view::hidden(visit.request, &["name"]))
            input type="hidden" name="topic_id" value=(topic.id);
            label { "Type the topic's name" input name="confirm" required autocomplete="off"; }
            (write::submit(visit, "Delete topic", "ringbolt topic delete"))
        } }
    };
    Ok(view::tabbed(visit.request, None, content))
}

pub(super) fn delete(visit: &mut Visit<'_>) -> Result<Response> {
    let [name, id, typed] = ["name", "topic_id", "confirm"].map(|it| visit.request.field(it));
    if typed.trim() != name {
        return Err(Error::Invalid("type the topic's name to confirm".into()));
    }
    let outcome = visit.admin.topic(name).and_then(|topic| {
        if topic.internal {
            Err(Error::Invalid(
                "the brokers need this topic; the console does not delete it".into(),
            ))
        } else if topic.id != id {
            Err(Error::Invalid("the topic was created anew after this page was opened".into()))
        } else {
            visit.admin.delete_topic(name)
        }
    });
    write::audit(visit, "deletion of topic", &outcome, format_args!("id {id:?}"));
    outcome.map(|()| write::see_other("/topics", &[("done", "deleted")]))
}
