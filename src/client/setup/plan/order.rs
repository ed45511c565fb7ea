//! Orders steps so that an interruption leaves no user with more access than before or after.
//!
//! No fixed order does this, because one policy can both allow and deny. The steps are simulated
//! instead. A state is safe for a user if each `Allow` statement in it also applies in the initial
//! or the final state, and all `Deny` statements of that state are in force.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::{Value, json};

use crate::change::{BucketStep, Change, Step, UserStep};
use crate::current::{Current, Group, SecretKeyState, User};
use crate::file::Names;

/// The statements of one or more policies, each as JSON.
#[derive(Clone, Default)]
struct Statements {
    allow: BTreeSet<Rc<str>>,
    deny: BTreeSet<Rc<str>>,
}

impl Statements {
    fn of(policy: &Value) -> Self {
        let list = match &policy["Statement"] {
            Value::Null => &[],
            Value::Array(list) => list.as_slice(),
            single => std::slice::from_ref(single),
        };
        let mut statements = Self::default();
        for statement in list {
            let everyone = [json!("*"), json!({ "AWS": "*" }), json!({ "AWS": ["*"] })];
            // A user has such access anyway, by not signing the request.
            let is_anonymous =
                everyone.contains(&statement["Principal"]) && statement["Condition"].is_null();
            if statement["Effect"] != "Allow" {
                statements.deny.insert(statement.to_string().into());
            } else if !is_anonymous {
                statements.allow.insert(statement.to_string().into());
            }
        }
        statements
    }
}

/// What determines access, apart from the users' own records.
#[derive(Clone)]
struct Rules {
    buckets: BTreeMap<String, Statements>,
    policies: BTreeMap<String, Statements>,
    groups: BTreeMap<String, Group>,
}

impl Rules {
    fn has_policies(&self, names: &Names) -> bool {
        names.iter().all(|name| self.policies.contains_key(name))
    }

    /// Returns the statements that apply to a user, or `None` if the user cannot sign requests.
    fn statements(&self, user: Option<&User>) -> Option<Statements> {
        let user =
            user.filter(|user| user.enabled && user.secret_key != SecretKeyState::Placeholder)?;
        let groups = user.groups.iter().filter_map(|name| self.groups.get(name));
        let inherited = groups.map(|group| (&group.policies, group.enabled));
        let mut all = Statements::default();
        for (names, is_enabled) in inherited.chain([(&user.policies, true)]) {
            for policy in names.iter().filter_map(|name| self.policies.get(name)) {
                // The `Deny` statements of a disabled group stay in force.
                all.deny.extend(policy.deny.iter().cloned());
                if is_enabled {
                    all.allow.extend(policy.allow.iter().cloned());
                }
            }
        }
        Some(all)
    }
}

/// A simulated deployment.
struct Model {
    rules: Rules,
    users: BTreeMap<String, User>,
}

/// The part of a [`Model`] that a step replaces.
enum Effect {
    Nothing,
    Rules(Rules),
    User(String, User),
}

impl Model {
    /// Returns the state after `steps`, each of which must follow those that it depends on.
    fn after(steps: &[Step], current: &Current) -> Self {
        let buckets = current.buckets.iter();
        let policies = current.policies.iter();
        let rules = Rules {
            buckets: buckets
                .map(|(name, bucket)| (name.clone(), Statements::of(&bucket.policy)))
                .collect(),
            policies: policies
                .map(|(name, policy)| (name.clone(), Statements::of(policy)))
                .collect(),
            groups: current.groups.clone(),
        };
        let users = current.users.clone();
        let mut model = Self { rules, users };
        for step in steps {
            model.apply(model.effect(step).unwrap_or(Effect::Nothing));
        }
        model
    }

    fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Nothing => {}
            Effect::Rules(rules) => self.rules = rules,
            Effect::User(name, user) => drop(self.users.insert(name, user)),
        }
    }

    /// Returns `None` if the step refers to something that does not exist yet.
    fn effect(&self, step: &Step) -> Option<Effect> {
        if let Step::User(name, step) = step {
            return Some(Effect::User(name.clone(), self.changed_user(name, step)?));
        }
        let mut rules = self.rules.clone();
        match step {
            Step::Bucket(name, BucketStep::SetPolicy(policy)) => {
                rules.buckets.insert(name.clone(), Statements::of(policy));
            }
            Step::SetPolicy(name, policy) => {
                rules.policies.insert(name.clone(), Statements::of(policy));
            }
            Step::CreateGroup(name) => {
                let group = Group {
                    enabled: true,
                    policies: Names::new(),
                };
                rules.groups.insert(name.clone(), group);
            }
            Step::SetGroupPolicies(_, names) if !rules.has_policies(names) => return None,
            Step::SetGroupPolicies(name, names) => {
                rules.groups.get_mut(name)?.policies.clone_from(names);
            }
            Step::Bucket(..) | Step::SetTagQuota(..) | Step::User(..) | Step::Settings(_) => {
                return Some(Effect::Nothing);
            }
        }
        Some(Effect::Rules(rules))
    }

    fn changed_user(&self, name: &str, step: &UserStep) -> Option<User> {
        let new = matches!(step, UserStep::Create { .. }).then(User::default);
        let mut user = self.users.get(name).cloned().or(new)?;
        match step {
            UserStep::Create {
                enabled,
                has_placeholder,
                ..
            } => {
                user.enabled = *enabled;
                if *has_placeholder {
                    user.secret_key = SecretKeyState::Placeholder;
                }
            }
            UserStep::SetSecretKey(_) => user.secret_key = SecretKeyState::InPlace,
            UserStep::SetEnabled(enabled) => user.enabled = *enabled,
            UserStep::SetPolicies(names) if !self.rules.has_policies(names) => return None,
            UserStep::SetPolicies(names) => user.policies.clone_from(names),
            UserStep::Join(group) if !self.rules.groups.contains_key(group) => return None,
            UserStep::Join(group) => user.groups.extend([group.clone()]),
            UserStep::Leave(group) => user.groups.retain(|name| name != group),
        }
        Some(user)
    }

    fn statements(&self, user: &str) -> Option<Statements> {
        self.rules.statements(self.users.get(user))
    }
}

/// Returns whether an effect on `model` is safe. `ends` are the initial and the final state.
fn is_safe(effect: &Effect, model: &Model, ends: &[Model; 2]) -> bool {
    match effect {
        Effect::Nothing => true,
        Effect::Rules(rules) => {
            let mut users = model.users.iter();
            users.all(|(name, user)| is_safe_for(name, user, rules, ends))
        }
        Effect::User(name, user) => is_safe_for(name, user, &model.rules, ends),
    }
}

fn is_safe_for(name: &str, user: &User, rules: &Rules, ends: &[Model; 2]) -> bool {
    let Some(own) = rules.statements(Some(user)) else {
        return true;
    };
    let own_at_ends = ends.each_ref().map(|end| end.statements(name));
    let none = Statements::default();
    // A request meets the policy of at most one bucket. The empty name stands for none.
    let buckets = ends[1].rules.buckets.keys().map(String::as_str);
    buckets.chain([""]).all(|bucket| {
        let shared = rules.buckets.get(bucket).unwrap_or(&none);
        let enforced = ends
            .iter()
            .zip(&own_at_ends)
            .filter_map(|(end, own_at_end)| {
                let at_end = [
                    own_at_end.as_ref()?,
                    end.rules.buckets.get(bucket).unwrap_or(&none),
                ];
                let is_enforced =
                    at_end[0].deny.is_subset(&own.deny) && at_end[1].deny.is_subset(&shared.deny);
                is_enforced.then_some(at_end)
            });
        let enforced: Vec<&Statements> = enforced.flatten().collect();
        let mut allowed = own.allow.iter().chain(&shared.allow);
        // Even without an `Allow`, a user can manage their account and use other buckets' grants.
        !enforced.is_empty()
            && allowed.all(|statement| enforced.iter().any(|end| end.allow.contains(statement)))
    })
}

/// Defers the secret key of each new user to whom a `Deny` statement will apply.
pub(super) fn add_placeholders(steps: &mut Vec<Step>, current: &Current) {
    let end = Model::after(steps, current);
    let mut deferred = Vec::new();
    for step in steps.iter_mut() {
        if let Step::User(
            name,
            UserStep::Create {
                secret_key,
                has_placeholder,
                ..
            },
        ) = step
            && end.statements(name).is_some_and(|all| !all.deny.is_empty())
        {
            *has_placeholder = true;
            deferred.push(Step::User(
                name.clone(),
                UserStep::SetSecretKey(secret_key.clone()),
            ));
        }
    }
    steps.append(&mut deferred);
}

/// Repeatedly takes the first step that is safe. Fails if none is.
pub(super) fn order(mut steps: Vec<Step>, current: &Current) -> Result<Vec<Change>, String> {
    let ends = [Model::after(&[], current), Model::after(&steps, current)];
    let mut model = Model::after(&[], current);
    let mut ordered = Vec::new();
    while !steps.is_empty() {
        // Settings are not simulated, so no step passes them, and they pass none.
        let movable = steps
            .iter()
            .take_while(|step| !matches!(step, Step::Settings(_)));
        let movable = movable.count().max(1);
        let next = steps
            .iter()
            .take(movable)
            .enumerate()
            .find_map(|(index, step)| {
                let effect = model.effect(step)?;
                is_safe(&effect, &model, &ends).then_some((index, effect))
            });
        let Some((index, effect)) = next else {
            let blocked = steps.drain(..movable).map(|step| Change(step).to_string());
            return Err(format!(
                "an interruption between these changes could give a user more access than before \
                 or after: {}. Apply them in separate runs, new Deny statements first",
                Vec::from_iter(blocked).join("; ")
            ));
        };
        model.apply(effect);
        ordered.push(Change(steps.remove(index)));
    }
    Ok(ordered)
}
