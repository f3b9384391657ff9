package main

import (
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func kminion(client *kgo.Client) {
	admin := kadm.NewClient(client)
	sees("kminion: the size of each replica", "9", func() []any {
		filled := 0
		must(admin.DescribeAllLogDirs(ctx, nil)).Each(func(dir kadm.DescribedLogDir) {
			for _, partition := range dir.Topics["orders"] {
				if partition.Size > 600 && partition.Size < 800 {
					filled++
				}
			}
		})
		return []any{filled}
	})
	sees("kminion: lag and its owner", "18 biller", func() []any {
		lag := must(admin.Lag(ctx, "billing"))["billing"].Lag
		return []any{lag.Total(), lag["orders"][0].Member.ClientID}
	})
	sees("kminion: moves a leader, as for its end-to-end probe", "2 [2 3]", func() []any {
		check(must(admin.AlterPartitionAssignments(ctx, kadm.AlterPartitionAssignmentsReq{"orders": {0: {2, 3}}})).Error())
		must(admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, kadm.TopicsSet{"orders": {0: {}}}))
		partition := must(admin.ListTopics(ctx, "orders"))["orders"].Partitions[0]
		return []any{partition.Leader, partition.Replicas}
	})
}

func kcl(client *kgo.Client) {
	admin := kadm.NewClient(client)
	sees("kcl: alter and describe configs", "1000000 DYNAMIC_TOPIC_CONFIG", func() []any {
		must(admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.bytes", Value: new("1000000")}}, "orders"))
		for _, config := range must(admin.DescribeTopicConfigs(ctx, "orders"))[0].Configs {
			if config.Key == "retention.bytes" {
				return []any{*config.Value, config.Source}
			}
		}
		return nil
	})
	sees("kcl: delete records, and seek a group to a time", "Empty 28", func() []any {
		must(admin.DeleteRecords(ctx, kadm.OffsetsList{{Topic: "orders", Partition: 1, At: 2}}.Offsets()))
		check(admin.CommitAllOffsets(ctx, "billing", must(admin.ListOffsetsAfterMilli(ctx, 1, "orders")).Offsets()))
		group := must(admin.Lag(ctx, "billing"))["billing"]
		return []any{group.State, group.Lag.Total()}
	})
	sees("kcl: delete offsets", "2", func() []any {
		must(admin.DeleteOffsets(ctx, "billing", kadm.TopicsSet{"orders": {0: {}}}))
		return []any{len(must(admin.FetchOffsets(ctx, "billing"))["orders"])}
	})
	must(admin.DeleteGroup(ctx, "billing"))
	must(admin.DeleteTopic(ctx, "orders"))
	sees("kcl: delete a group and a topic", "[] []", func() []any {
		return []any{must(admin.ListGroups(ctx)).Groups(), must(admin.ListTopics(ctx)).Names()}
	})
}
