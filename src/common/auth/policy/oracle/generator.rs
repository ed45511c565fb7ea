//! Generates policies and requests from a seed. The vocabulary is small, so that they often match.

use serde_json::{Map, Value, json};

use super::PolicyDocuments;
use super::naive::{TestCaller, TestRequest};

const ACTIONS: [&str; 13] = [
    "s3:ReplicateObject",
    "s3:ListenBucketNotification",
    "s3:GetObject",
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:PutObjectTagging",
    "s3:ListBucket",
    "s3:GetBucketLocation",
    "s3:GetBucketPolicy",
    "s3:ListAllMyBuckets",
    "admin:CreateUser",
    "admin:GetUser",
    "sts:AssumeRole",
];
const ACTION_PATTERNS: [&str; 11] = [
    "s3:Replicate*",
    "s3:*",
    "S3:get*",
    "s3:?etObject",
    "s3:PutObject",
    "s3:PutObject*",
    "s3:List*",
    "s3:Listen*",
    "s3:DeleteObject",
    "*",
    "admin:*",
];
const RESOURCES: [&str; 10] = [
    "",
    "abc",
    "abd",
    "abc/a",
    "abc/a/b",
    "abc/eve/x",
    "abc/adam/x",
    "abc/*",
    "abd/a",
    "abcd/a",
];
const RESOURCE_PATTERNS: [&str; 14] = [
    "arn:aws:s3:::*",
    "*",
    "arn:aws:s3:::abc",
    "arn:aws:s3:::abc/*",
    "arn:aws:s3:::abc/a*",
    "arn:aws:s3:::abc/a",
    "arn:aws:s3:::abc/a/?",
    "arn:aws:s3:::abc/${aws:username}/*",
    "arn:aws:s3:::abc/${jwt:sub, 'eve'}/x",
    "arn:aws:s3:::abc/${*}",
    "arn:aws:s3:::ab?/*",
    "arn:aws:s3:::ab*",
    "arn:aws:s3:::*/x",
    "arn:aws:s3:::abd",
];
/// Operators, the keys that they are for, and values to compare with.
const CONDITIONS: [(&[&str], &[&str], &[&str]); 7] = [
    (
        &[
            "StringEquals",
            "StringNotEquals",
            "StringEqualsIgnoreCase",
            "StringNotEqualsIgnoreCase",
            "StringLike",
            "StringNotLike",
        ],
        &["aws:username", "aws:groups", "jwt:sub", "aws:UserAgent"],
        &[
            "eve",
            "EVE",
            "adam",
            "e?e",
            "*a*",
            "staff",
            "st*",
            "${aws:username}",
            "${jwt:sub, 'Eve'}",
            "${*}",
        ],
    ),
    (
        &[
            "NumericEquals",
            "NumericNotEquals",
            "NumericLessThan",
            "NumericGreaterThanEquals",
        ],
        &["s3:signatureAge", "aws:UserAgent"],
        &["10", "10.0", "500", "-1"],
    ),
    (
        &[
            "DateEquals",
            "DateLessThan",
            "DateGreaterThan",
            "DateLessThanEquals",
            "DateNotEquals",
        ],
        &["aws:CurrentTime"],
        &["2020-01-01T00:00:00Z", "2026-12-31", "1577836800"],
    ),
    (
        &["IpAddress", "NotIpAddress"],
        &["aws:SourceIp"],
        &[
            "10.0.0.0/8",
            "10.1.2.3",
            "2001:db8::/32",
            "::/0",
            "0.0.0.0/0",
        ],
    ),
    (&["Bool"], &["aws:SecureTransport"], &["true", "false"]),
    (
        &["ArnEquals", "ArnLike", "ArnNotEquals", "ArnNotLike"],
        &["aws:PrincipalArn", "jwt:sub"],
        &[
            "arn:aws:iam:::user/eve",
            "arn:aws:iam::*:user/*",
            "arn:*:iam:::user/?dam",
        ],
    ),
    (
        &["Null"],
        &["jwt:sub", "aws:username", "aws:groups"],
        &["true", "false"],
    ),
];

/// A seeded generator of policies and requests.
pub(super) struct Rng(u64);

impl Rng {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// SplitMix64.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 8).unwrap() % bound
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn choose_many(&mut self, choices: &[&'static str]) -> Vec<&'static str> {
        let count = 1 + self.below(3);
        (0..count).map(|_| self.choose(choices)).collect()
    }

    pub(super) fn policies(&mut self) -> PolicyDocuments {
        let count = self.below(4);
        PolicyDocuments {
            user: (0..count).map(|_| self.policy(false)).collect(),
            bucket: (self.below(2) == 0).then(|| self.policy(true)),
            inline: (self.below(4) == 0).then(|| self.policy(false)),
        }
    }

    fn policy(&mut self, for_bucket: bool) -> Value {
        let count = 1 + self.below(4);
        let statements: Vec<Value> = (0..count).map(|_| self.statement(for_bucket)).collect();
        json!({ "Version": "2012-10-17", "Statement": statements })
    }

    fn statement(&mut self, for_bucket: bool) -> Value {
        let mut statement = Map::new();
        let mut put = |name: &str, negated: bool, value: Value| {
            let not = if negated { "Not" } else { "" };
            statement.insert(format!("{not}{name}"), value);
        };
        put(
            "Effect",
            false,
            json!(self.choose(&["Allow", "Allow", "Allow", "Deny"])),
        );
        put(
            "Action",
            self.below(8) == 0,
            if for_bucket {
                json!(self.choose_many(&ACTION_PATTERNS[..4]))
            } else {
                json!(self.choose_many(&ACTION_PATTERNS))
            },
        );
        put(
            "Resource",
            self.below(8) == 0,
            if for_bucket {
                json!(
                    [
                        ["arn:aws:s3:::abc", "arn:aws:s3:::abc/*"],
                        [self.choose(&RESOURCE_PATTERNS[2..8]), "arn:aws:s3:::ab*"]
                    ][self.below(2)]
                )
            } else {
                json!(self.choose_many(&RESOURCE_PATTERNS))
            },
        );
        if for_bucket {
            let names = ["*", "arn:aws:iam::1:user/eve", "arn:aws:iam:::user/adam"];
            put(
                "Principal",
                self.below(8) == 0,
                json!({ "AWS": self.choose_many(&names) }),
            );
        }
        if self.below(2) == 0 {
            put("Condition", false, self.conditions());
        }
        Value::Object(statement)
    }

    fn conditions(&mut self) -> Value {
        let mut operators = Map::new();
        for _ in 0..=self.below(2) {
            let (names, keys, values) = self.choose(&CONDITIONS);
            let mut operator = self.choose(names).to_owned();
            if operator != "Null" {
                let set = self.choose(&["", "", "", "ForAllValues:", "ForAnyValue:"]);
                operator = format!("{set}{operator}{}", self.choose(&["", "", "IfExists"]));
            }
            operators.insert(
                operator,
                json!({ self.choose(keys): self.choose_many(values) }),
            );
        }
        Value::Object(operators)
    }

    pub(super) fn request(&mut self) -> TestRequest {
        let caller = self.choose(&[
            TestCaller::Anonymous,
            TestCaller::Root,
            TestCaller::User("eve"),
            TestCaller::User("eve"),
            TestCaller::User("adam"),
        ]);
        let action = self.choose(&ACTIONS);
        let mut request = TestRequest {
            caller,
            action,
            resource: self.choose(&RESOURCES),
            values: Default::default(),
        };
        if let TestCaller::User(name) = caller {
            request.values.insert("aws:username", vec![name]);
            let arns = ["arn:aws:iam:::user/eve", "arn:aws:iam:::user/adam"];
            let arn = arns.into_iter().find(|arn| arn.ends_with(name));
            request
                .values
                .insert("aws:principalarn", arn.into_iter().collect());
        }
        for (key, values) in [
            ("aws:groups", &["staff", "Eve", "guests"][..]),
            ("jwt:sub", &["eve", "Adam", "a*", "arn:aws:iam::1:user/eve"]),
            ("aws:useragent", &["eve", "10", "mc *", "*"]),
            ("s3:signatureage", &["10", "499.5", "0"]),
            (
                "aws:currenttime",
                &["1577836800", "1577836799", "1900000000"],
            ),
            (
                "aws:sourceip",
                &["10.1.2.3", "203.0.113.9", "2001:db8::1", "::1"],
            ),
            ("aws:securetransport", &["true", "false"]),
        ] {
            let count = match key {
                "aws:groups" => self.below(3),
                _ => self.below(4).min(1),
            };
            if count > 0 {
                request
                    .values
                    .insert(key, (0..count).map(|_| self.choose(values)).collect());
            }
        }
        request
    }
}
