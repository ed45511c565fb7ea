//! Sends the request of each step.

use admin_types::buckets::BucketQuota;
use admin_types::iam::{AddUserRequest, AddUserScope, UpdateGroupRequest};
use admin_types::routes::body::Empty;
use admin_types::routes::parameters::AccountStatus;
use admin_types::routes::{
    AddPolicy, AddUser, SetPolicies, SetQuota, SetSettings, SetTagQuota, SetUserStatus, UpdateGroup,
};
use bucket_settings::Setting;
use http::Method;
use s3_client::{ApiRequest, Call, Error, S3Client};
use s3_types::Versioning;

use crate::change::{BucketStep, Step, UserStep};
use crate::current::{changed_settings, format_settings, has_object_lock, placeholder};
use crate::file::SettingValues;

pub(crate) async fn execute(client: &S3Client, step: &Step) -> Result<(), Error> {
    match step {
        Step::Bucket(name, step) => change_bucket(client, name, step).await,
        Step::Settings(values) => change_settings(client, values).await,
        Step::SetTagQuota(tag, quota) => {
            let tag = tag.clone();
            client.call_with(SetTagQuota { tag }, quota).await
        }
        Step::SetPolicy(name, document) => {
            let request = AddPolicy { name: name.clone() };
            client.call_raw(request, document.to_string().into()).await
        }
        Step::CreateGroup(name) => {
            let body = UpdateGroupRequest {
                group: name.clone(),
                ..UpdateGroupRequest::default()
            };
            client.call_with(UpdateGroup, &body).await
        }
        Step::SetGroupPolicies(name, policies) => {
            let request = SetPolicies {
                name: name.clone(),
                is_group: true,
                policies: policies.clone(),
            };
            client.call(request).await
        }
        Step::User(name, step) => user_call(client, name, step)?.await,
    }
}

fn user_call<'a>(
    client: &'a S3Client,
    name: &str,
    step: &UserStep,
) -> Result<Call<'a, Empty>, Error> {
    let access_key = name.to_owned();
    let status = |enabled| {
        if enabled {
            AccountStatus::Enabled
        } else {
            AccountStatus::Disabled
        }
    };
    Ok(match step {
        UserStep::Create {
            secret_key,
            enabled,
            has_placeholder,
        } => {
            let body = AddUserRequest {
                secret_key: if *has_placeholder {
                    placeholder(client, secret_key)?
                } else {
                    secret_key.reveal().to_owned()
                },
                status: status(*enabled).as_str().to_owned(),
                only: Some(AddUserScope::Create),
                ..AddUserRequest::default()
            };
            client.call_with(AddUser { access_key }, &body)
        }
        UserStep::SetSecretKey(key) => {
            let body = AddUserRequest {
                secret_key: key.reveal().to_owned(),
                only: Some(AddUserScope::SecretKey),
                ..AddUserRequest::default()
            };
            client.call_with(AddUser { access_key }, &body)
        }
        UserStep::SetEnabled(enabled) => {
            let status = status(*enabled);
            client.call(SetUserStatus { access_key, status })
        }
        UserStep::SetPolicies(policies) => client.call(SetPolicies {
            name: access_key,
            is_group: false,
            policies: policies.clone(),
        }),
        UserStep::Join(group) | UserStep::Leave(group) => {
            let body = UpdateGroupRequest {
                group: group.clone(),
                members: Some([access_key].into()),
                is_remove: matches!(step, UserStep::Leave(_)),
                ..UpdateGroupRequest::default()
            };
            client.call_with(UpdateGroup, &body)
        }
    })
}

async fn change_bucket(client: &S3Client, name: &str, step: &BucketStep) -> Result<(), Error> {
    let setting = match step {
        BucketStep::Create => None,
        BucketStep::EnableVersioning => {
            Some(Setting::Versioning(Versioning::Enabled, Default::default()))
        }
        // The request would remove a default retention that was set since the plan was made.
        BucketStep::EnableObjectLock if has_object_lock(client, name).await? => return Ok(()),
        BucketStep::EnableObjectLock => Some(Setting::ObjectLock(Default::default())),
        BucketStep::SetQuota(bytes) => {
            let quota = BucketQuota::new((*bytes > 0).then_some(*bytes));
            let bucket = name.to_owned();
            return client.call_with(SetQuota { bucket }, &quota).await;
        }
        BucketStep::SetTags(tags) => Some(Setting::Tags(tags.clone())),
        BucketStep::SetPolicy(policy) => Some(Setting::Policy(
            (!policy.is_null()).then(|| policy.to_string()),
        )),
    };
    let request = |method| ApiRequest::new(method, name, "");
    let request = match setting.map(|setting| (setting.kind().row().name, setting.render())) {
        None => request(Method::PUT),
        Some((subresource, None)) => request(Method::DELETE).query(subresource, ""),
        Some((subresource, Some(document))) => request(Method::PUT)
            .query(subresource, "")
            .body(document)
            .with_content_md5(),
    };
    match client.send(&request).await {
        Err(error) if error.code() == "BucketAlreadyOwnedByYou" => Ok(()),
        response => response.map(drop),
    }
}

async fn change_settings(client: &S3Client, values: &SettingValues) -> Result<(), Error> {
    let call = client.call_with(SetSettings::default(), &format_settings(values));
    let Err(error) = call.await else {
        return Ok(());
    };
    // Only one of several concurrent changes applies, but it may have been the same.
    if error.code() == "OperationAborted" && changed_settings(client, values).await?.is_empty() {
        Ok(())
    } else {
        Err(error)
    }
}
